package copyset

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// This is the replay model without a chunk store, and so quick enough for a million seeds. The state machine is
// the real one. A file is a few numbers, and a power cut leaves any that each has had since the last sync.

var (
	ruleSeeds     = flag.Uint64("seeds", 50, "seeds of TestLayerRulesHold")
	firstRuleSeed = flag.Uint64("first-seed", 0, "the first of them")
)

var _ = tier.Add(TestLayerRulesHold, tier.Faults)

func TestLayerRulesHold(t *testing.T) {
	if tier.LongFaults() {
		*ruleSeeds = max(*ruleSeeds, 10_000)
	}
	for seed := *firstRuleSeed; seed < *firstRuleSeed+*ruleSeeds; seed++ {
		if err := runRules(seed, noFault); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

const (
	lateReverts    fault = "a revert of an earlier owner counts"
	linksForgotten fault = "a raft snapshot leaves the links out"
)

func TestRulesModelFindsPlantedFaults(t *testing.T) {
	for _, planted := range []fault{copiesLocally, lateMoves, unsynced, layersUnpulled, cutsAnyway, lateReverts, linksForgotten} {
		seed := uint64(0)
		for ; !errors.Is(runRules(seed, planted), errWrongData); seed++ {
			if seed == 2000 {
				t.Fatalf("not found: %s", planted)
			}
		}
		t.Logf("seed %d: %s", seed, planted)
	}
}

const (
	ruleSteps = 60
	cellBytes = BlockBytes / 2
)

// cells has a byte for each half of the first three blocks of a chunk.
type cells [6]byte

// ruleNode has of each file all its contents since the last sync.
type ruleNode struct {
	*Replica
	files map[backend.ChunkID][]cells
	// saved is the newest raft snapshot, and savedAt its last entry.
	saved   []byte
	savedAt uint64
}

func (n *ruleNode) file(id backend.ChunkID) cells {
	if len(n.files[id]) == 0 {
		n.files[id] = []cells{{}}
	}
	return n.files[id][len(n.files[id])-1]
}

func (n *ruleNode) put(id backend.ChunkID, c cells) {
	if n.file(id) != c {
		n.files[id] = append(n.files[id], c)
	}
}

func (c cells) after(op *backend.Op) cells {
	for at := op.Off; at < min(op.Off+op.Len, int64(len(c))*cellBytes); at += cellBytes {
		c[at/cellBytes] = 0
		if op.Kind == backend.OpWrite {
			c[at/cellBytes] = op.Data[at-op.Off]
		}
	}
	return c
}

func (n *ruleNode) show(view backend.VolumeID) (c cells) {
	_, upTo := state.SplitView(view)
	s := n.state.Layers.Shown(0)
	for i := 0; i < len(c) && n.state.Chunks.Shown(0); i++ {
		c[i] = n.file(state.LayerID(0, s.Source(i/2, upTo)))[i]
	}
	return c
}

func (n *ruleNode) readBlock(op *backend.Op) error {
	c := n.show(op.Volume)
	op.Data[0], op.Data[cellBytes] = c[op.Off/cellBytes], c[op.Off/cellBytes+1]
	op.Hole = op.Data[0]|op.Data[cellBytes] == 0
	return nil
}

type rulesModel struct {
	rng              *rand.Rand
	fault            fault
	err              error
	wave             *wave
	log, late        [][]byte
	leader, follower *ruleNode
	client           client
	// want has the volume, under 0, and its snapshots.
	want      map[uint32]cells
	snapshots []uint32
	version   uint32
	payload   [3 * cellBytes]byte
}

func runRules(seed uint64, planted fault) error {
	m := &rulesModel{rng: rand.New(rand.NewPCG(seed, 8)), fault: planted, client: client{epoch: 1, session: 1}, want: map[uint32]cells{0: {}}}
	m.wave = waves.Get().(*wave)
	defer waves.Put(m.wave)
	m.leader, m.follower = m.newNode(), m.newNode()
	for i := 0; i < ruleSteps && m.err == nil; i++ {
		m.lead()
		m.follow()
	}
	m.check(m.follower)
	m.checkChanges()
	for len(m.snapshots) > 0 {
		m.remove()
	}
	for m.err == nil && m.merge() {
	}
	m.powerCut()
	m.check(m.follower)
	if len(m.leader.ChunkIDs()) > 1 {
		m.fail(fmt.Errorf("without snapshots there are the files %v", m.leader.ChunkIDs()))
	}
	return m.err
}

func (m *rulesModel) fail(err error) { m.err = cmp.Or(m.err, err) }

func (m *rulesModel) newNode() *ruleNode {
	n := &ruleNode{files: map[backend.ChunkID][]cells{}, Replica: newReplica(Options{ID: 5, Logger: quiet()}, nil, nil)}
	m.save(n)
	return n
}

func (m *rulesModel) check(n *ruleNode) {
	m.apply(n, len(m.log))
	for version, want := range m.want {
		if got := n.show(backend.VolumeID(testVolume).At(version)); got != want {
			m.fail(fmt.Errorf("%w in version %d after entry %d (leader: %t): %v, want %v", errWrongData, version, len(m.log), n == m.leader, got, want))
		}
	}
}

// checkChanges: a backup skips what is said to be unchanged.
func (m *rulesModel) checkChanges() {
	for _, since := range m.snapshots {
		for i, now := range m.want[0] {
			op := &backend.Op{Volume: testVolume, Chunk: chunkRef(0), Off: int64(i) * cellBytes, Len: cellBytes}
			if changes, err := m.leader.reads.changes(op, since, nil); err != nil || changes[0].Hole && now != m.want[since][i] {
				m.fail(fmt.Errorf("%w: the change of cell %d since version %d is not listed (%v)", errWrongData, i, since, err))
			}
		}
	}
}

// apply makes the changes of each entry itself, so that the state machine finds none for the store.
func (m *rulesModel) apply(n *ruleNode, upTo int) {
	f, w := n.fsm, m.wave
	for _, data := range m.log[n.Applied():upTo] {
		w.last = n.Applied() + 1
		m.fail(f.gather(w, m.fault.plant(n.Replica, n.readBlock, raft.Log{Index: w.last, Data: data})))
		for i := range w.N {
			n.put(w.Ops[i].Chunk.ID, n.file(w.Ops[i].Chunk.ID).after(&w.Ops[i]))
		}
		w.clearWritten()
		m.fail(f.finishWave(w))
		w.reset()
	}
}

func (m *rulesModel) commit(data []byte) {
	m.log = append(m.log, data)
	m.apply(m.leader, len(m.log))
}

// propose commits an entry now, or later.
func (m *rulesModel) propose(data []byte) {
	if m.rng.IntN(3) == 0 {
		m.late = append(m.late, data)
	} else {
		m.commit(data)
	}
}

// send commits an entry, and perhaps later once more.
func (m *rulesModel) send(data []byte) {
	m.commit(data)
	if m.rng.IntN(5) == 0 {
		m.late = append(m.late, data)
	}
}

func (m *rulesModel) lead() {
	switch n := m.rng.IntN(24); {
	case n < 7:
		m.change()
	case n < 11:
		m.cut()
	case n < 14 && len(m.snapshots) > 0:
		m.remove()
	case n < 16 && len(m.snapshots) > 0:
		m.revert()
	case n < 20:
		m.merge()
	case n < 21:
		m.save(m.leader)
	case len(m.late) > 0:
		i := m.rng.IntN(len(m.late))
		m.commit(m.late[i])
		m.late = slices.Delete(m.late, i, i+1)
	}
	m.check(m.leader)
}

func (m *rulesModel) change() {
	first := m.rng.Int64N(int64(len(cells{})))
	count := min(1+m.rng.Int64N(3), int64(len(cells{}))-first)
	op := m.client.change(backend.OpTrim, 0, first*cellBytes, nil, count*cellBytes)
	if m.rng.IntN(4) > 0 {
		op.Kind, op.Data = backend.OpWrite, m.payload[:op.Len]
		for i := range count {
			op.Data[i*cellBytes] = byte(m.rng.Uint32())
		}
	}
	for len(m.leader.state.Lacking(&op)) > 0 {
		m.move(testVolume, m.leader.state.Lacking(&op))
	}
	m.send(sampleBatch(op))
	m.want[0] = m.want[0].after(&op)
}

func (m *rulesModel) move(view backend.VolumeID, blocks []int) {
	moved, err := m.leader.state.ReadMove(view, chunkRef(0), blocks, m.leader.readBlock)
	m.fail(err)
	m.propose(sealed(moved.Encode(), state.KindMove, len(moved.Blocks)))
}

func (m *rulesModel) step(kind backend.StepKind, keep []uint32) {
	m.send(sealed(state.EncodeStep(backend.SnapshotStep{Kind: kind, Volume: testVolume, Version: m.version, Keep: keep}), state.KindStep, len(keep)))
}

func (m *rulesModel) cut() {
	m.version++
	m.step(backend.StepPrepare, nil)
	prepared := m.want[0]
	if n := m.rng.IntN(12); n == 0 {
		m.change()
	} else if n == 1 && len(m.snapshots) > 0 {
		m.revert()
	}
	m.step(backend.StepCut, nil)
	if v, _ := m.leader.state.Layers.VersionsOf(testVolume); v.Has(m.version) {
		m.want[m.version], m.snapshots = prepared, append(m.snapshots, m.version)
	}
}

func (m *rulesModel) remove() {
	i := m.rng.IntN(len(m.snapshots))
	delete(m.want, m.snapshots[i])
	m.snapshots = slices.Delete(m.snapshots, i, i+1)
	m.step(backend.StepKeep, m.snapshots)
}

func (m *rulesModel) revert() {
	to := m.snapshots[m.rng.IntN(len(m.snapshots))]
	m.send(sealed(state.EncodeRevert(backend.Revert{Snapshot: backend.VolumeID(testVolume).At(to), Epoch: m.client.epoch + 1, Chunks: []backend.ChunkID{0}}), state.KindRevert, 1))
	m.client.epoch += 2
	m.want[0] = m.want[to]
}

func (m *rulesModel) merge() bool {
	work, some := m.leader.state.NextMerge(0)
	if len(work.Blocks) > 0 {
		m.move(work.View, work.Blocks[:1+m.rng.IntN(len(work.Blocks))])
	} else if some {
		m.propose(sealed(work.EncodeDelete(), state.KindDelete, 1))
	}
	return some
}

func (m *rulesModel) follow() {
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
	case n < 20:
		m.catchUp()
	case n < 21:
		if ids := m.follower.ChunkIDs(); len(ids) > 0 { // a repair
			id := ids[m.rng.IntN(len(ids))]
			m.follower.put(id, m.leader.file(id))
		}
	}
}

func (m *rulesModel) save(n *ruleNode) {
	for id, contents := range n.files {
		if m.fault != unsynced {
			n.files[id] = contents[len(contents)-1:]
		}
	}
	n.saved, n.savedAt = (&modelNode{Replica: n.Replica}).encode(), n.Applied()
}

func (m *rulesModel) load(saved []byte) {
	ruleReader.Reset(bytes.NewReader(saved))
	st, err := state.Decode(ruleReader)
	m.fail(err)
	if err != nil {
		return
	}
	(&modelNode{Replica: m.follower.Replica}).load(st)
	for i, s := 0, m.follower.state.Layers.Shown(0); m.fault == linksForgotten && i < len(s); i++ {
		s[i].Link = 0
	}
}

// ruleReader spares decodeState a buffer of its own.
var ruleReader = bufio.NewReaderSize(nil, 64<<10)

func (m *rulesModel) powerCut() {
	n := m.follower
	for _, id := range slices.Sorted(maps.Keys(n.files)) {
		var left cells
		for i := range left {
			left[i] = n.files[id][m.rng.IntN(len(n.files[id]))][i]
		}
		n.files[id] = []cells{left}
	}
	m.load(n.saved)
}

// catchUp installs the leader's raft snapshot, and copies files while the leader goes on.
func (m *rulesModel) catchUp() {
	n := m.follower
	if m.leader.savedAt <= n.Applied() {
		return
	}
	had := n.ChunkIDs()
	m.load(m.leader.saved)
	for _, id := range had {
		if _, keep := n.state.Chunks.Get(id); !keep {
			n.put(id, cells{})
		}
	}
	for _, id := range n.ChunkIDs() {
		m.lead()
		if m.rng.IntN(30) == 0 {
			m.powerCut()
			return
		}
		if m.fault != layersUnpulled || !state.IsLayer(id) {
			n.put(id, m.leader.file(id))
		}
	}
	m.save(n)
}

// plant makes a node apply an entry as it would with the fault.
func (f fault) plant(n *Replica, read func(*backend.Op) error, entry raft.Log) *raft.Log {
	if f == noFault {
		return &entry
	}
	c, _ := state.DecodeCommand(entry.Data)
	v, _ := n.state.Layers.VersionsOf(testVolume)
	if f == cutsAnyway && c.Kind == state.KindStep {
		v.Prepared = !v.Has(v.Newest)
		n.state.Layers.SetVersions(testVolume, v)
	}
	if f == lateReverts && c.Kind == state.KindRevert {
		revert, _ := c.Revert()
		revert.Epoch = max(revert.Epoch, n.state.Volumes.EpochOf(testVolume))
		entry.Data = sealed(state.EncodeRevert(revert), state.KindRevert, c.Count)
	}
	if c.Kind != state.KindMove {
		return &entry
	}
	moved, _ := c.Move()
	switch f {
	case lateMoves:
		moved.Serial = v.Serial
	case copiesLocally:
		for i, b := range moved.Blocks {
			own, _ := n.state.ReadMove(moved.View, chunkRef(moved.Chunk), []int{b.Index}, read)
			moved.Blocks[i] = own.Blocks[0]
		}
	}
	entry.Data = sealed(moved.Encode(), state.KindMove, c.Count)
	return &entry
}
