package copyset

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
	"github.com/opencurve/curve-nbd/backend/disk"
	"github.com/opencurve/curve-nbd/backend/internal/virtual"
)

// machine is the state machine without what it does to a store: it takes entries as
// they come from the log.
type machine struct {
	fsm
	w     *wave
	index uint64
}

func newMachine(t testing.TB, dir string) *machine {
	t.Helper()
	snaps, st, err := openSnapshots(disk.OS(), dir, 5, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	store, err := chunkstore.Open(disk.OS(), filepath.Join(t.TempDir(), "chunks"), chunkstore.Options{}) // stays empty
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	r := &Replica{store: store, volumes: newVolumeTable(), chunks: newChunkSet(), layers: newLayerTable(), snaps: snaps, freed: make(map[backend.VolumeID]uint64)}
	if st != nil {
		r.volumes, r.chunks = st.volumes, st.chunks
		r.applied.Store(st.applied)
	}
	return &machine{fsm: fsm{r}, w: &wave{done: make(chan struct{}, 1)}, index: r.applied.Load()}
}

func (m *machine) apply(t testing.TB, data []byte) {
	m.index++
	if err := m.gather(m.w, &raft.Log{Index: m.index, Data: data}); err != nil {
		t.Fatal(err)
	}
	m.chunks.publish(m.w.touched)
	m.applied.Store(m.index)
	m.w.reset()
}

func firstWrite(id backend.VolumeID) backend.Op {
	return backend.Op{
		Kind: backend.OpZero, Volume: id, Epoch: 1, Session: backend.SessionID(id), Seq: 1, Low: 1,
		Chunk: backend.ChunkRef{ID: backend.ChunkID(id), Size: testChunkSize}, Len: 512, Flags: backend.FlagNoHole,
	}
}

// live opens, writes and deletes the volumes first to last, but for every keep-th.
func (m *machine) live(t testing.TB, first, last, keep backend.VolumeID) {
	for id := first; id <= last; id += maxBatchOps {
		var ops []backend.Op
		for v := id; v < id+maxBatchOps && v <= last; v++ {
			ops = append(ops, firstWrite(v))
		}
		m.apply(t, sampleBatch(ops...))
		for _, op := range ops {
			if op.Volume%keep != 0 {
				m.apply(t, sealed(encodeFence(op.Volume, deletedEpoch), kindFence, 0))
				m.apply(t, sealed(encodeDelete(op.Volume, []backend.ChunkRef{op.Chunk}), kindDelete, 1))
			}
		}
	}
}

func heap() int64 {
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return int64(s.HeapAlloc)
}

// What a copyset remembers of a million volumes that came and went takes less than 64
// MiB, in memory and in a raft snapshot, and decides the same where that is installed.
// Without CURVE_FAULTS_LONG it is a tenth of both.
func TestManyDeletedVolumesAreRememberedInLittle(t *testing.T) {
	const keep = 1000
	volumes, limit := backend.VolumeID(100_000), int64(64<<20/10)
	if os.Getenv("CURVE_FAULTS_LONG") == "1" {
		volumes, limit = 10*volumes, 10*limit
	}
	dir := t.TempDir()
	before := heap()
	m := newMachine(t, dir)
	step := volumes / 10
	for first := backend.VolumeID(1); first <= volumes; first += step { // a raft snapshot now and then
		m.live(t, first, first+step-1, keep)
		data := m.snapshot(t)
		if data.len() > limit {
			t.Fatalf("raft snapshot of %d bytes after volume %d", data.len(), first+step-1)
		}
		m.install(t, data)
	}
	if grown := heap() - before; grown > limit {
		t.Errorf("%d bytes of memory are taken", grown)
	} else {
		t.Logf("%d bytes of memory for %d volumes, %d in a raft snapshot", grown, volumes, m.snapshot(t).len())
	}
	if want := int(volumes / keep); len(m.chunks.byID) != want || len(m.volumes.byID) != want {
		t.Errorf("%d chunks and %d volumes are left, expected %d", len(m.chunks.byID), len(m.volumes.byID), want)
	}
	fresh := newMachine(t, dir)
	for id := backend.VolumeID(1); id <= volumes+1; id += 333 {
		late := firstWrite(id)
		for _, seq := range []uint64{1, 2} {
			late.Seq = seq
			data := sampleBatch(late)
			m.apply(t, data)
			fresh.apply(t, data)
		}
		_, made := fresh.chunks.get(late.Chunk.ID)
		if want := id%keep == 0 || id > volumes; made != want {
			t.Fatalf("volume %d: its chunk exists: %v", id, made)
		}
	}
	if a, b := m.snapshot(t), fresh.snapshot(t); !bytes.Equal(a.bytes(), b.bytes()) {
		t.Error("the replica with the installed raft snapshot decided otherwise")
	}
}

func (m *machine) snapshot(t testing.TB) *pieces {
	t.Helper()
	s, err := m.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	return s.(*capture).data
}

// install writes a raft snapshot as one that came from a leader.
func (m *machine) install(t testing.TB, data *pieces) {
	t.Helper()
	to, err := m.snaps.Create(raft.SnapshotVersionMax, m.index, 1, sampleMeta().Configuration, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := data.WriteTo(to); err != nil {
		t.Fatal(err)
	}
	if err := to.Close(); err != nil {
		t.Fatal(err)
	}
	if err := m.snaps.installed(data, nil); err != nil {
		t.Fatal(err)
	}
}

// The raft snapshot is larger than a message between chunkservers.
func TestLargeRaftSnapshotIsInstalled(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		g.snapshotAll()
		m := g.follower()
		g.stop(m.id)
		const scattered = 20_000
		for _, o := range g.members {
			if r := o.replica.Load(); r != nil {
				r.applyMu.Lock()
				for i := range backend.VolumeID(scattered) {
					r.volumes.delete(1000 + i*pageVolumes)
				}
				for i := range backend.VolumeID(maxListed) {
					r.volumes.delete(1000 + i)
				}
				r.applyMu.Unlock()
			}
		}
		for range 3 { // more than the leader's log keeps, also if the follower got an entry at the last moment
			c.write(1, 512, pattern(2, 512))
		}
		g.snapshotAll()
		if info, err := os.Stat(g.leader().dir + "/raft/" + g.leader().replica.Load().snaps.newest().ID); err != nil || info.Size() < 8<<20 {
			t.Fatalf("%v, %v", info.Size(), err)
		}
		g.start(m, nil)
		g.wantSameChunks()
		if r := m.replica.Load(); r.volumes.epochOf(1000+7*pageVolumes) != deletedEpoch || r.volumes.epochOf(testVolume) != 1 {
			t.Errorf("epoch %d of a deleted volume, %d of another", r.volumes.epochOf(1000+7*pageVolumes), r.volumes.epochOf(testVolume))
		}
	})
}
