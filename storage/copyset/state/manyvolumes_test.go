package state

import (
	"bytes"
	"cmp"
	"runtime"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// applyEntry applies a command, as if a store made all its operations.
func (m *Machine) applyEntry(t testing.TB, w *Writes, data []byte) {
	c, err := DecodeCommand(data)
	run := func() error { m.Publish(w); w.Reset(w.N + 2); return nil }
	if c.Kind != KindBatch && err == nil {
		_, err = m.Apply(w, 1, &c, run)
	}
	for rest := c.Body; c.Kind == KindBatch && len(rest) > 0 && err == nil; {
		var op backend.Op
		rest, err = DecodeOp(rest, &op)
		_ = m.Admit(w, &op) // late changes are refused
	}
	if err := cmp.Or(err, run()); err != nil {
		t.Fatal(err)
	}
}

func firstWrite(id backend.VolumeID) backend.Op {
	return backend.Op{
		Kind: backend.OpZero, Volume: id, Epoch: 1, Session: backend.SessionID(id), Seq: 1, Low: 1,
		Chunk: backend.ChunkRef{ID: backend.ChunkID(id), Size: testChunkSize}, Len: 512, Flags: backend.FlagNoHole,
	}
}

// live opens, writes and deletes the volumes first to last, but for every keep-th.
func (m *Machine) live(t testing.TB, w *Writes, first, last, keep backend.VolumeID) {
	for id := first; id <= last; id += MaxBatchOps {
		var ops []backend.Op
		for v := id; v < id+MaxBatchOps && v <= last; v++ {
			ops = append(ops, firstWrite(v))
		}
		m.applyEntry(t, w, sampleBatch(ops...))
		for _, op := range ops {
			if op.Volume%keep != 0 {
				m.applyEntry(t, w, sealed(EncodeFence(op.Volume, DeletedEpoch), KindFence, 0))
				m.applyEntry(t, w, sealed(EncodeDelete(op.Volume, []backend.ChunkRef{op.Chunk}), KindDelete, 1))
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

var _ = tier.Add(TestManyDeletedVolumesAreRememberedInLittle, tier.Faults)

// What a copyset remembers of a million volumes that came and went takes less than 64
// MiB, in memory and in a raft snapshot, and decides the same where that is installed.
// Outside `make test-faults` it is a tenth of both.
func TestManyDeletedVolumesAreRememberedInLittle(t *testing.T) {
	const keep = 1000
	volumes, limit := backend.VolumeID(100_000), int64(64<<20/10)
	if tier.LongFaults() {
		volumes, limit = 10*volumes, 10*limit
	}
	before := heap()
	m, w := NewMachine(5, false), new(Writes)
	step := volumes / 10
	for first := backend.VolumeID(1); first <= volumes; first += step { // a raft snapshot now and then
		m.live(t, w, first, first+step-1, keep)
		if size := len(m.At(1, 0).bytes()); int64(size) > limit {
			t.Fatalf("raft snapshot of %d bytes after volume %d", size, first+step-1)
		}
		m.Flushed(1)
	}
	if grown := heap() - before; grown > limit {
		t.Errorf("%d bytes of memory are taken", grown)
	} else {
		t.Logf("%d bytes of memory for %d volumes, %d in a raft snapshot", grown, volumes, len(m.At(1, 0).bytes()))
	}
	if want := int(volumes / keep); len(m.Chunks.byID) != want || len(m.Volumes.byID) != want {
		t.Errorf("%d chunks and %d volumes are left, expected %d", len(m.Chunks.byID), len(m.Volumes.byID), want)
	}
	st, err := Decode(bytes.NewReader(m.At(1, 0).bytes()))
	if err != nil {
		t.Fatal(err)
	}
	fresh := NewMachine(5, false)
	fresh.Load(st)
	for id := backend.VolumeID(1); id <= volumes+1; id += 333 {
		late := firstWrite(id)
		for _, seq := range []uint64{1, 2} {
			late.Seq = seq
			data := sampleBatch(late)
			m.applyEntry(t, w, data)
			fresh.applyEntry(t, w, data)
		}
		_, made := fresh.Chunks.Get(late.Chunk.ID)
		if want := id%keep == 0 || id > volumes; made != want {
			t.Fatalf("volume %d: its chunk exists: %v", id, made)
		}
	}
	if !bytes.Equal(m.At(1, 0).bytes(), fresh.At(1, 0).bytes()) {
		t.Error("the replica with the installed raft snapshot decided otherwise")
	}
}
