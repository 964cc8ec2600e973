package copyset

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// The model runs the real state machine and store without raft, so that a seed decides all. The leader
// applies each entry at once. The follower lags, takes raft snapshots, loses its power, replays, and copies
// files from a leader that goes on meanwhile. Both must show what plain copies of the volume show.

const (
	modelChunks = 2
	modelSteps  = 120
)

// fault is a rule that the model breaks, to show that it would notice.
type fault string

const (
	noFault        fault = ""
	copiesLocally  fault = "a replica takes the blocks of a move from its own files"
	lateMoves      fault = "a move counts though snapshots were made since it was read"
	unsynced       fault = "a raft snapshot does not sync the files"
	layersUnpulled fault = "catching up leaves the layers out"
	cutsAnyway     fault = "a snapshot is made though the volume has changed since it was prepared"
)

var _ = tier.Add(TestReplayAndCatchUpKeepSnapshots, tier.Faults)

func TestReplayAndCatchUpKeepSnapshots(t *testing.T) {
	seeds := tier.Size[uint64](10, 30)
	if tier.LongFaults() {
		seeds = 2000
	}
	for seed := range seeds {
		if err := runModel(t, seed, noFault); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

func TestReplayModelFindsPlantedFaults(t *testing.T) {
	for _, planted := range []fault{copiesLocally, lateMoves, unsynced, layersUnpulled, cutsAnyway} {
		t.Run(string(planted), func(t *testing.T) {
			for seed := range uint64(500) {
				if err := runModel(t, seed, planted); errors.Is(err, errWrongData) {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Error("not found")
		})
	}
}

var errWrongData = errors.New("wrong data")

type replayModel struct {
	Source
	t     *testing.T
	rng   *rand.Rand
	fault fault
	err   error

	log              []*raft.Log
	leader, follower *modelNode
	client           client
	// late are entries that were made some time ago, and are not in the log yet.
	late [][]byte

	// want has the volume, under 0, and its snapshots. prepared is the volume when version was prepared.
	want     map[uint32][]byte
	prepared []byte
	version  uint32
	// clone: the volume is one. A block that no layer has then shows sourceByte.
	clone bool
}

type modelNode struct {
	*Replica
	disk *crashfs.FS
	// saved is the newest raft snapshot.
	saved []byte
}

func runModel(t *testing.T, seed uint64, planted fault) error {
	m := &replayModel{t: t, rng: rand.New(rand.NewPCG(seed, 21)), fault: planted, client: client{epoch: 1, session: 1}}
	m.want = map[uint32][]byte{0: make([]byte, modelChunks*testChunkSize)}
	if planted == noFault && seed%3 == 2 {
		m.beClone()
	}
	m.leader, m.follower = m.newNode(), m.newNode()
	defer func() { m.must(errors.Join(m.leader.store.Close(), m.follower.store.Close())) }()
	for i := 0; i < modelSteps && m.err == nil; i++ {
		m.lead()
		m.follow()
	}
	m.check(m.leader)
	m.check(m.follower)
	m.checkMerged()
	return m.err
}

// checkMerged removes all snapshots.
func (m *replayModel) checkMerged() {
	for len(m.want) > 1 {
		m.remove()
	}
	for m.err == nil && slices.ContainsFunc(m.leader.state.Layers.ChunkIDs(), m.leader.hasMerge) {
		m.merge()
	}
	m.powerCut()
	m.check(m.follower)
	if files, _ := m.leader.store.ChunkIDs(m.t.Context()); !m.clone && slices.ContainsFunc(files, state.IsLayer) {
		m.fail(fmt.Errorf("without snapshots there are the files %v", files))
	}
}

func (n *modelNode) hasMerge(id backend.ChunkID) bool {
	_, some := n.state.NextMerge(id)
	return some
}

func (m *replayModel) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *replayModel) fail(err error) {
	if m.err == nil {
		m.err = err
	}
}

func (m *replayModel) newNode() *modelNode {
	n := &modelNode{disk: crashfs.New(crashfs.Options{}), saved: encoded(state.NewMachine(5, false).At(0, 0))}
	m.boot(n)
	return n
}

func (m *replayModel) boot(n *modelNode) {
	store, err := chunkstore.Open(n.disk, "/chunks", chunkstore.Options{WriteWorkers: 1, ReadWorkers: 1, SyncWorkers: 1, FlushWorkers: 1, Logger: quiet()})
	m.must(err)
	n.Replica = newReplica(Options{ID: 5, Peers: m, Store: store, Logger: quiet()}, nil, nil)
	n.load(m.decode(n.saved))
}

func (m *replayModel) decode(saved []byte) *state.State {
	st, err := state.Decode(bytes.NewReader(saved))
	m.must(err)
	return st
}

func (n *modelNode) load(st *state.State) {
	n.state.Load(st)
	n.applied.Store(st.Applied)
}

func (n *modelNode) encode() []byte {
	return encoded(n.state.At(n.Applied(), 0))
}

func (n *modelNode) read(op *backend.Op) error {
	var query readQuery
	query.prepare(op)
	if !n.reads.readHole(&query.q) {
		n.reads.readLayers(n.state.Layers.Shown(op.Chunk.ID), op, &query.q, n.do)
	}
	op.Hole = query.q.Hole
	return query.q.Err
}

// check applies the whole log, and compares.
func (m *replayModel) check(n *modelNode) {
	m.apply(n, len(m.log))
	got := make([]byte, testChunkSize)
	for version, want := range m.want {
		for chunk := range backend.ChunkID(modelChunks) {
			op := m.client.readOp(chunk, 0, got)
			op.Volume = op.Volume.At(version)
			m.fail(n.read(&op))
			m.showSource(n, &op)
			if !bytes.Equal(got, want[chunk*testChunkSize:][:testChunkSize]) {
				m.fail(fmt.Errorf("%w in %v of %v after entry %d (leader: %t)", errWrongData, chunk, op.Volume, len(m.log), n == m.leader))
			}
		}
	}
	if m.fault == noFault && !bytes.Equal(n.encode(), m.leader.encode()) {
		m.fail(errors.New("the replicas have different states"))
	}
}

func (m *replayModel) apply(n *modelNode, upTo int) {
	w := waves.Get().(*wave)
	defer waves.Put(w)
	defer w.reset()
	logs := m.log[n.Applied():upTo]
	if m.fault == noFault {
		m.must(n.fsm.applyLogs(w, logs))
		return
	}
	for _, entry := range logs {
		m.must(n.fsm.applyLogs(w, []*raft.Log{m.fault.plant(n.Replica, n.read, *entry)}))
	}
}

func (m *replayModel) commit(data []byte) {
	m.log = append(m.log, &raft.Log{Index: uint64(len(m.log) + 1), Data: data})
	m.apply(m.leader, len(m.log))
}

// propose commits an entry now, or later, or both.
func (m *replayModel) propose(data []byte) {
	when := m.rng.IntN(6)
	if when != 0 {
		m.commit(data)
	}
	if when < 2 {
		m.late = append(m.late, data)
	}
}

func (m *replayModel) lead() {
	switch n := m.rng.IntN(21); {
	case n == 20:
		m.revert()
	case n < 9:
		m.change()
	case n < 12:
		m.cut()
	case n < 14:
		m.remove()
	case n < 17:
		m.merge()
	case n < 18:
		m.save(m.leader)
	case len(m.late) > 0:
		i := m.rng.IntN(len(m.late))
		m.commit(m.late[i])
		m.late = slices.Delete(m.late, i, i+1)
	}
}

func (m *replayModel) randomChange() backend.Op {
	unit := []int64{100, 512, BlockBytes}[m.rng.IntN(3)]
	off, length := m.rng.Int64N(4*BlockBytes/unit)*unit, (1+m.rng.Int64N(2*BlockBytes/unit))*unit
	if m.rng.IntN(10) == 0 {
		off, length = 0, testChunkSize
	}
	op := m.client.change(backend.OpTrim, backend.ChunkID(m.rng.IntN(modelChunks)), off, nil, length)
	switch n := m.rng.IntN(10); {
	case n < 6:
		op.Kind, op.Data = backend.OpWrite, pattern(byte(m.rng.Uint32()), int(length))
	case n < 7:
		op.Kind, op.Flags = backend.OpZero, backend.FlagNoHole
	}
	return op
}

// change sends a change until it is made. The log must refuse it while its move is late.
func (m *replayModel) change() {
	op := m.randomChange()
	m.markClone(&op)
	for made := false; !made; {
		m.move(testVolume, op.Chunk, m.leader.state.Lacking(&op))
		made = len(m.leader.state.Lacking(&op)) == 0
		m.commit(sampleBatch(op))
	}
	m.propose(sampleBatch(op)) // a repetition
	want := m.want[0][int64(op.Chunk.ID)*testChunkSize+op.Off:][:op.Len]
	clear(want)
	copy(want, op.Data)
}

func (m *replayModel) move(view backend.VolumeID, chunk backend.ChunkRef, blocks []int) {
	if len(blocks) > 0 {
		moved, err := m.leader.state.ReadMove(view, chunk, blocks, m.leader.read)
		m.must(err)
		m.propose(sealed(moved.Encode(), state.KindMove, len(moved.Blocks)))
	}
}

func (m *replayModel) step(kind backend.StepKind, keep []uint32) []byte {
	if m.clone && kind == backend.StepKeep {
		keep = append([]uint32{backend.CloneBase}, keep...)
	}
	return sealed(state.EncodeStep(backend.SnapshotStep{Kind: kind, Volume: testVolume, Version: m.version, Keep: keep}), state.KindStep, len(keep))
}

func (m *replayModel) cut() {
	m.version++
	m.commit(m.step(backend.StepPrepare, nil))
	m.prepared = bytes.Clone(m.want[0])
	disturbed := m.rng.IntN(4) == 0
	if disturbed {
		m.change()
		m.propose(m.step(backend.StepPrepare, nil))
	}
	m.commit(m.step(backend.StepCut, nil))
	m.propose(m.step(backend.StepCut, nil))
	if v, _ := m.leader.state.Layers.VersionsOf(testVolume); v.Has(m.version) {
		m.want[m.version] = m.prepared
	} else if !disturbed {
		m.fail(errors.New("a snapshot was refused for no reason"))
	}
}

func (m *replayModel) remove() {
	if keep := slices.Sorted(maps.Keys(m.want))[1:]; len(keep) > 0 {
		i := m.rng.IntN(len(keep))
		delete(m.want, keep[i])
		step := m.step(backend.StepKeep, slices.Delete(keep, i, i+1))
		m.commit(step)
		m.propose(step)
	}
}

// revert rolls the volume back. Then a new owner fences its repetitions.
func (m *replayModel) revert() {
	snapshots := slices.Sorted(maps.Keys(m.want))[1:]
	if len(snapshots) == 0 {
		return
	}
	to := snapshots[m.rng.IntN(len(snapshots))]
	revert := backend.Revert{Snapshot: backend.VolumeID(testVolume).At(to), Epoch: m.client.epoch + 1, Chunks: []backend.ChunkID{0, 1}}
	entry := sealed(state.EncodeRevert(revert), state.KindRevert, len(revert.Chunks))
	m.commit(entry)
	m.propose(entry)
	m.client.epoch += 2
	m.want[0] = bytes.Clone(m.want[to])
}

func (m *replayModel) merge() {
	switch work, some := m.leader.state.NextMerge(backend.ChunkID(m.rng.IntN(modelChunks))); {
	case len(work.Blocks) > 0:
		m.move(work.View, work.Chunk, work.Blocks[:min(len(work.Blocks), 1+m.rng.IntN(16))])
	case some:
		m.propose(sealed(work.EncodeDelete(), state.KindDelete, 1))
	}
}

func (m *replayModel) follow() {
	applied := int(m.follower.Applied())
	switch n := m.rng.IntN(40); {
	case n < 5:
		m.apply(m.follower, applied+m.rng.IntN(len(m.log)-applied+1))
	case n < 8:
		m.check(m.follower)
	case n < 10:
		m.save(m.follower)
	case n < 12:
		m.powerCut()
	case n < 18:
		m.catchUp()
	case n < 19:
		if ids := m.follower.ChunkIDs(); len(ids) > 0 { // a repair
			m.pull(ids[m.rng.IntN(len(ids))])
		}
	}
}

func (m *replayModel) save(n *modelNode) {
	if m.fault != unsynced {
		m.must(n.flush([]backend.VolumeID{testVolume}))
	}
	n.saved = n.encode()
}

func (m *replayModel) powerCut() {
	n := m.follower
	n.disk = n.disk.Crash(m.rng.Uint64())
	m.must(n.store.Close())
	m.boot(n)
}

// catchUp installs the leader's raft snapshot as Replica.install does, unless the power fails first.
func (m *replayModel) catchUp() {
	n, st := m.follower, m.decode(m.leader.saved)
	if st.Applied <= n.Applied() {
		return
	}
	for _, id := range n.ChunkIDs() {
		if _, keep := st.Chunks.Get(id); !keep {
			m.must(n.store.Delete(m.t.Context(), testVolume, []backend.ChunkRef{chunkRef(id)}))
		}
	}
	for _, id := range st.Chunks.Ids() {
		m.lead()
		if m.rng.IntN(30) == 0 {
			m.powerCut()
			return
		}
		if m.fault != layersUnpulled || !state.IsLayer(id) {
			m.pull(id)
		}
	}
	n.load(st)
	m.save(n)
}

func (m *replayModel) pull(id backend.ChunkID) {
	m.must(m.follower.installs.pullFrom(m.t.Context(), 1, ExportRequest{Chunk: chunkRef(id), Volume: testVolume, MinApplied: 0}))
}

// Export implements Source.
func (m *replayModel) Export(ctx context.Context, _ backend.ServerID, _ backend.CopysetID, req ExportRequest, emit func(Block) error) (ExportInfo, error) {
	return m.leader.Export(ctx, req, emit)
}
