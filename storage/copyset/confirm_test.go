package copyset

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// muted is a Source in which one server sends no blocks.
type muted struct {
	Source
	server *atomic.Uint32
}

const everybody = 99

func (m muted) Export(ctx context.Context, server backend.ServerID, id backend.CopysetID, req ExportRequest, emit func(Block) error) (ExportInfo, error) {
	if mute := m.server.Load(); mute == everybody || mute == uint32(server) {
		return ExportInfo{}, backend.ErrUnreachable
	}
	return m.Source.Export(ctx, server, id, req, emit)
}

// rottenRig has a byte flipped on member 1, in a chunk that was dirty at a crash. Nobody sends blocks yet.
type rottenRig struct {
	*rig
	mute   atomic.Uint32
	mended atomic.Int32
	good   []byte
}

// newMutedRig is a rottenRig before anything is written.
func newMutedRig(t *testing.T) *rottenRig {
	t.Parallel()
	g := &rottenRig{good: pattern(1, 32<<10)}
	g.mute.Store(everybody)
	g.rig = buildRig(t, 3, &rig{replicated: true, tune: func(o *Options) {
		o.Peers, o.Mended = muted{o.Peers, &g.mute}, func() { g.mended.Add(1) }
	}})
	return g
}

func newRottenRig(t *testing.T, alsoCrashed ...backend.ServerID) *rottenRig {
	g := newMutedRig(t)
	g.client(1).write(1, 0, g.good)
	g.awaitAllApplied()
	g.snapshotAll() // else the log would write the block again
	g.crash(g.members[1], func() { rot(t, chunkFile(t, g.members[1], 1), dataAt+4096+7, 1) })
	for _, id := range alsoCrashed {
		g.crash(g.members[id], func() {})
	}
	return g
}

func (g *rottenRig) unverified(id backend.ServerID) []int {
	blocks, _, err := g.members[id].store.Unverified(g.t.Context(), chunkRef(1), testVolume, 0, testChunkSize/BlockBytes)
	if err != nil {
		g.t.Fatal(err)
	}
	return blocks
}

func (g *rottenRig) isLost(id backend.ServerID, block int) bool {
	damaged, err := g.members[id].store.Damaged(g.t.Context(), chunkRef(1), testVolume, nil)
	g.must(err)
	return isAmong(damaged, block)
}

func (g *rottenRig) letFirstLead() {
	g.until("member 1 leads", func() bool { return g.leader().replica.Load().TransferLeadership(g.t.Context(), 1) == nil })
	g.until("member 1 serves", func() bool { return g.members[1].replica.Load().lead.Load() != nil })
}

func (g *rottenRig) wantAllMended() {
	g.t.Helper()
	for id, m := range g.members {
		g.until("all is verified", func() bool {
			m.replica.Load().verifier.confirmAll()
			return len(g.unverified(id)) == 0
		})
		if !bytes.HasPrefix(contentOf(g.t, m, 1), g.good) {
			g.t.Errorf("member %d has the rot", id)
		}
	}
	g.until("it is counted", func() bool { return g.mended.Load() > 0 })
}

func TestRotAfterACrashIsNotServed(t *testing.T) {
	for name, others := range map[string][]backend.ServerID{"one crashed": nil, "all crashed": {2, 3}} {
		t.Run(name, func(t *testing.T) {
			g := newRottenRig(t, others...)
			g.letFirstLead()
			g.mute.Store(0)
			g.client(2).want(1, 0, g.good)
			g.wantAllMended()
		})
	}
}

func TestScrubMendsAndCountsRotAfterACrash(t *testing.T) {
	g := newRottenRig(t)
	g.mute.Store(0)
	if _, err := g.members[1].replica.Load().Scrub(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	g.until("it is counted", func() bool { return g.mended.Load() > 0 })
	g.wantAllMended()
}

func TestReadOfAnUnverifiedBlockWaitsForAPeer(t *testing.T) {
	g := newRottenRig(t)
	g.letFirstLead()
	leader := g.members[1].replica.Load()
	if err := readSecondBlock(leader); !errors.Is(err, backend.ErrIO) || leader.Problem().Kind != problem.DataAwaited {
		t.Errorf("the read ends with %v, and the problem is %q", err, leader.Trouble())
	}
	g.mute.Store(0)
	g.client(2).want(1, 0, g.good)
}

func readSecondBlock(r *Replica) error {
	return r.reads.readAsClient(&backend.Op{
		Kind: backend.OpRead, Volume: testVolume, Epoch: 1, Chunk: chunkRef(1), Off: BlockBytes, Len: BlockBytes, Data: make([]byte, BlockBytes),
	})
}

// The replay explains the mismatch of a block that was written in part. Nothing explains that of the other one.
func TestOnlyReplicaTellsAWriteFromRotAfterACrash(t *testing.T) {
	t.Parallel()
	g, want := buildRig(t, 1, &rig{replicated: true}), pattern(1, 32<<10)
	c := g.client(1)
	c.write(1, 0, want)
	g.snapshotAll()
	copy(want[512:], pattern(2, 512))
	c.write(1, 512, pattern(2, 512))
	g.crash(g.members[1], func() { rot(t, chunkFile(t, g.members[1], 1), dataAt+BlockBytes+7, 1) })
	if err := readSecondBlock(g.leader().replica.Load()); !errors.Is(err, backend.ErrChecksum) {
		t.Errorf("the read of the rotten block ends with %v", err)
	}
	c.want(1, 0, want[:BlockBytes])
}

func TestRotIsNotCopiedAndDoesNotOutvoteTheGoodReplica(t *testing.T) {
	tier.SkipQuick(t)
	g := newRottenRig(t)
	g.mute.Store(3)
	g.until("member 1 has replayed its log", g.members[1].replica.Load().verifier.ready)
	r := g.members[2].replica.Load()
	r.installing.Store(true) // as a new replica, it has no say
	r.applyMu.Lock()
	err := r.installs.pullFrom(t.Context(), 1, ExportRequest{Chunk: chunkRef(1), Volume: testVolume, Lost: true})
	r.applyMu.Unlock()
	r.installing.Store(false)
	if err != nil {
		t.Fatal(err)
	}
	g.restart(1)
	g.restart(2)
	g.awaitAllApplied()
	if !isAmong(g.unverified(1), 1) || !g.isLost(2, 1) {
		t.Fatal("the rot passes for verified, or was copied")
	}
	if _, err := g.leader().replica.Load().Compare(t.Context(), nil); err != nil && !errors.Is(err, backend.ErrNotLeader) {
		t.Fatal(err)
	}
	g.mute.Store(0)
	if _, err := g.members[2].replica.Load().Scrub(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	g.wantAllMended()
}

func TestWhoIsRightAboutAnUnverifiedBlock(t *testing.T) {
	const own, other, third = 5, 6, 7
	sure := func(content uint64) *peerCopy { return &peerCopy{prints: []uint64{content}} }
	unsure := func(content uint64) *peerCopy {
		return &peerCopy{prints: []uint64{content}, ExportInfo: ExportInfo{Unverified: []int{0}}}
	}
	// The verdicts are those for a block that this replica's replay has written in part, and for any other.
	for name, c := range map[string]struct {
		asked              int
		copies             []*peerCopy
		written, unwritten string
	}{
		"the only replica":             {0, nil, "right", "lost"},
		"nobody answers":               {2, nil, "open", "open"},
		"a verified one agrees":        {2, []*peerCopy{sure(own)}, "right", "right"},
		"a verified one against two":   {2, []*peerCopy{unsure(own), sure(other)}, "wrong", "wrong"},
		"a witness agrees":             {2, []*peerCopy{unsure(own)}, "right", "open"},
		"the third may know better":    {2, []*peerCopy{sure(lostPrint)}, "open", "open"},
		"all crashed, in the majority": {2, []*peerCopy{unsure(other), unsure(own)}, "right", "open"},
		"all crashed, in the minority": {2, []*peerCopy{unsure(other), unsure(other)}, "wrong", "wrong"},
		"all differ":                   {2, []*peerCopy{unsure(other), unsure(third)}, "open", "open"},
		"one witness is left":          {2, []*peerCopy{unsure(other), sure(lostPrint)}, "open", "wrong"},
		"the others have lost it":      {2, []*peerCopy{sure(lostPrint), sure(lostPrint)}, "right", "lost"},
	} {
		p := poll{blocks: []int{0}, own: []uint64{own}, asked: []backend.ServerID{2, 3}[:c.asked], copies: c.copies}
		for i, one := range c.copies {
			one.server = p.asked[i]
		}
		for _, want := range []string{c.written, c.unwritten} {
			v := p.judge()
			if map[string]int{"right": len(v.right), "lost": len(v.lost), "open": len(v.unresolved), "wrong": len(v.wrong)}[want] != 1 {
				t.Errorf("%s, unwritten %v: %+v, want %s", name, p.unwritten, v, want)
			}
			p.unwritten = p.blocks
		}
	}
}

func TestMergeDoesNotSpreadRot(t *testing.T) {
	tier.SkipQuick(t)
	g := newMutedRig(t)
	g.cut(1)
	g.client(1).write(1, 0, g.good)
	g.snapshotAll()
	g.crash(g.members[1], func() { rot(t, layerFile(g.members[1], 2), dataAt+7, 1) })
	g.letFirstLead()
	g.must(g.step(backend.StepKeep, 1))
	g.mergeNow()
	g.mute.Store(0)
	g.until("the layer is gone", func() bool { return len(g.leader().replica.Load().state.Layers.Shown(1)) == 0 })
	g.client(2).want(1, 0, g.good)
}

func TestBlockThatRotsToZerosIsNoHole(t *testing.T) {
	g := newMutedRig(t)
	c := g.client(1)
	c.write(1, 0, bytes.Repeat([]byte{0x5a}, BlockBytes)) // which rot turns into zeros
	g.snapshotAll()
	g.restart(1) // so that the file has its checksum
	c.write(1, BlockBytes, g.good)
	g.snapshotAll()
	g.crash(g.members[1], func() { rot(t, chunkFile(t, g.members[1], 1), dataAt, BlockBytes) })
	g.letFirstLead()
	g.mute.Store(0)
	g.until("a leader answers", func() bool {
		got, err := g.leader().replica.Load().Extents(t.Context(), testVolume, chunkRef(1), 0, BlockBytes, nil)
		if err == nil && got[0].Hole {
			t.Error("a backup would leave the block out")
		}
		return err == nil
	})
}

func TestCopyOfABlockThatRottedToZerosIsLost(t *testing.T) {
	g := newMutedRig(t)
	g.client(1).write(1, 0, bytes.Repeat([]byte{0x5a}, BlockBytes)) // which rot turns into zeros
	g.snapshotAll()
	g.crash(g.members[1], func() { rot(t, chunkFile(t, g.members[1], 1), dataAt, BlockBytes) })
	g.stop(3) // the only one that knows better
	g.until("member 1 has replayed its log", g.members[1].replica.Load().verifier.ready)
	r := g.members[2].replica.Load()
	r.applyMu.Lock()
	defer r.applyMu.Unlock()
	g.must(r.store.Delete(t.Context(), testVolume, []backend.ChunkRef{chunkRef(1)}))
	g.mute.Store(2)
	g.must(r.installs.pullFrom(t.Context(), 1, ExportRequest{Chunk: chunkRef(1), Volume: testVolume, Lost: true}))
	if !g.isLost(2, 0) {
		t.Error("the copy of the block can be read")
	}
}
