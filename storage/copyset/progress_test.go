package copyset

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// watchedPeers count the chunks that are compared in full. Requests to the server hung get no answer.
type watchedPeers struct {
	peers
	*watch
}

type watch struct {
	compared atomic.Int64
	hung     atomic.Uint32
}

func (p watchedPeers) Export(ctx context.Context, s backend.ServerID, id backend.CopysetID, req ExportRequest, emit func(Block) error) (ExportInfo, error) {
	if uint32(s) == p.hung.Load() {
		<-ctx.Done()
		return ExportInfo{}, ctx.Err()
	}
	if req.Count == 0 && req.Only == nil {
		p.compared.Add(1)
	}
	return p.peers.Export(ctx, s, id, req, emit)
}

// newFilledRig has three replicas with the chunks 1 to n, all covered by raft snapshots.
func newFilledRig(t *testing.T, n backend.ChunkID) (*rig, *client, *watch) {
	w := new(watch)
	g := buildRig(t, 3, &rig{replicated: true, tune: func(o *Options) { o.TrailingLogs, o.Peers = 1, watchedPeers{o.Peers.(peers), w} }})
	c := g.client(1)
	for id := range n {
		c.write(id+1, 0, filling(id+1))
	}
	g.snapshotAll()
	return g, c, w
}

func filling(id backend.ChunkID) []byte { return pattern(byte(id), testChunkSize) }

// third returns the member that is neither of two.
func (g *rig) third(a, b *member) *member { return g.members[6-a.id-b.id] }

// takes returns how long work takes.
func takes(work func()) time.Duration {
	began := time.Now()
	work()
	return time.Since(began)
}

func TestAbsenceCostsWhatWasMissed(t *testing.T) {
	for name, meanwhile := range map[string]func(g *rig, away *member){
		"the leader restarts": func(*rig, *member) {},
		"both others restart": func(g *rig, away *member) {
			l := g.leader()
			g.restart(g.third(l, away).id)
			g.restart(l.id)
		},
		"an hour passes": func(g *rig, _ *member) {
			tier.SkipQuick(g.t)
			time.Sleep(time.Hour)
		},
	} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			g, c, w := newFilledRig(t, 80) // enough for the journal to be pruned
			m := g.follower()
			g.stop(m.id)
			for id := range backend.ChunkID(5) {
				c.write(1+10*id, BlockBytes+100, pattern(99, 200))
			}
			g.leaveBehind()
			meanwhile(g, m)
			g.start(m, nil)
			g.wantSameChunks()
			if pulled := m.replica.Load().Pulled(); pulled != 5 || w.compared.Load() != 0 {
				t.Errorf("%d blocks were pulled and %d chunks compared, for 5 changed blocks", pulled, w.compared.Load())
			}
		}))
	}
}

func TestReplicaDoesNotPullWhatItsOwnLogHas(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, c, _ := newFilledRig(t, 2)
		m := g.follower()
		for id := range backend.ChunkID(4) {
			c.write(id+1, 0, pattern(98, testChunkSize))
		}
		g.awaitAllApplied()
		g.stop(m.id)
		for range 3 {
			c.write(1, 0, pattern(99, BlockBytes))
		}
		g.leaveBehind()
		g.start(m, nil)
		g.wantSameChunks()
		if pulled := m.replica.Load().Pulled(); pulled != 1 {
			t.Errorf("%d blocks were pulled, and 1 has changed since the replica left", pulled)
		}
	})
}

// If the installation fails, raft may pass the entries of the replica's own log after all.
func TestEntriesAheadOfRaftAreAppliedOnce(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, c, _ := newFilledRig(t, 1)
		m := g.follower()
		g.cut(1) // a repeated step would raise the serial number, which moves must match
		g.must(g.step(backend.StepKeep, 1, 1))
		g.awaitAllApplied()
		history, err := g.leader().replica.Load().History()
		g.must(err)
		others := []*member{g.leader(), g.third(g.leader(), m)}
		for id := range g.members {
			g.stop(id)
		}
		g.start(m, nil)
		r := m.replica.Load()
		r.applyMu.Lock()
		r.fsm.applyOwnLog(t.Context(), history, history.Last)
		r.applyMu.Unlock()
		if v, _ := r.state.Layers.VersionsOf(testVolume); !v.Has(1) {
			t.Fatal("the replica has not applied its log")
		}
		for _, other := range others {
			g.start(other, nil)
		}
		c.write(1, 100, pattern(99, 100))
		g.wantSameChunks()
		got, _ := r.state.Layers.VersionsOf(testVolume)
		if want, _ := others[0].replica.Load().state.Layers.VersionsOf(testVolume); got.Serial != want.Serial {
			t.Errorf("serial number %d, the others have %d", got.Serial, want.Serial)
		}
		g.must(r.Snapshot())
	})
}

func TestJournalKeepsOnlyWhatAMemberMayAskFor(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, _, _ := newFilledRig(t, 80)
		time.Sleep(2 * pruneEvery)
		for id, m := range g.members {
			if weight := m.replica.Load().journal.Weight(); weight != 0 {
				t.Errorf("the journal of member %d has %d blocks, although all have a raft snapshot", id, weight)
			}
		}
	})
}

// Release 3 stores no journal, and a damaged one counts as none.
func TestCatchUpComparesAllDataIfNobodyKnowsTheChanges(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, c, w := newFilledRig(t, 4)
		m := g.follower()
		g.stop(m.id)
		for range 3 {
			c.write(2, 0, pattern(99, BlockBytes))
		}
		g.snapshotAll()
		for _, other := range []*member{g.leader(), g.third(g.leader(), m)} {
			path := other.dir + "/raft/" + other.replica.Load().storage.snaps.newest().ID
			g.stop(other.id)
			info, err := os.Stat(path)
			g.must(err)
			rot(t, path, info.Size()-5, 1)
			g.start(other, nil)
		}
		g.awaitAllApplied()
		g.start(m, nil)
		g.wantSameChunks()
		if pulled := m.replica.Load().Pulled(); pulled != 1 || w.compared.Load() != 4 {
			t.Errorf("%d blocks were pulled and %d chunks compared, expected 1 and 4", pulled, w.compared.Load())
		}
	})
}

// The leader cannot replay its log before the follower has caught up, so its raft snapshot lists a file that is gone.
func TestQuorumGoesOnThoughTheSourceHasDeletedAChunk(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, c, _ := newFilledRig(t, 2)
		l, behind := g.leader(), g.follower()
		g.stop(behind.id)
		for id := range backend.ChunkID(3) {
			c.write(id+1, 0, pattern(99, BlockBytes))
		}
		g.snapshotAll()
		g.must(c.do(c.change(backend.OpTrim, 2, 0, nil, testChunkSize)))
		g.must(c.do(c.change(backend.OpTrim, 3, 0, nil, testChunkSize)))
		g.stop(g.third(l, behind).id)
		g.restart(l.id)
		g.start(behind, nil)
		c.want(1, 0, pattern(99, BlockBytes))
		c.want(2, 0, make([]byte, testChunkSize))
		g.wantSameChunks()
		if pulled, what := behind.replica.Load().Pulled(), behind.replica.Load().Trouble(); pulled != 1 || what != "" {
			t.Errorf("the follower has pulled %d blocks, and its trouble is %q", pulled, what)
		}
	})
}

func TestPeerThatLaggedIsAskedAgainOnceItHasCaughtUp(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, c, _ := newFilledRig(t, 2)
		l, slow := g.leader(), g.follower()
		g.stop(g.third(l, slow).id)
		answers := func() bool {
			r := l.replica.Load()
			return len(slices.Collect(r.answering(t.Context(), []backend.ServerID{slow.id}, chunkRef(2), testVolume, r.applied.Load()))) == 1
		}
		slow.replica.Load().applyMu.Lock()
		c.write(1, 0, pattern(99, BlockBytes))
		time.Sleep(time.Second)
		if answers() {
			t.Error("a peer that applies nothing counts as a source")
		}
		if took := takes(func() { answers() }); took > 0 {
			t.Errorf("the leader has waited %v more for a peer that has just timed out", took)
		}
		slow.replica.Load().applyMu.Unlock()
		g.awaitAllApplied()
		time.Sleep(time.Millisecond)
		if !answers() {
			t.Error("the peer has caught up, but the leader does not ask it")
		}
	})
}

func TestFileThatTheSourceHasLostCostsOnlyItsChangedBlocks(t *testing.T) {
	for _, third := range []string{"dead", "hung"} {
		t.Run("the third replica is "+third, virtual.Test(func(t *testing.T) {
			g, c, w := newFilledRig(t, 3)
			l, behind := g.leader(), g.follower()
			away := g.third(l, behind)
			g.stop(behind.id)
			for _, id := range []backend.ChunkID{1, 1, 1, 2} {
				c.write(id, 0, pattern(99, BlockBytes))
			}
			g.awaitAllApplied()
			g.must(l.replica.Load().Snapshot())
			paths := []string{chunkFile(t, l, 2), chunkFile(t, l, 3)}
			g.stop(away.id)
			if third == "hung" {
				w.hung.Store(uint32(away.id))
			}
			g.stop(l.id)
			g.must(errors.Join(os.Remove(paths[0]), os.Remove(paths[1])))
			g.start(l, nil)
			g.start(behind, nil)

			c.want(1, 0, pattern(99, BlockBytes))
			time.Sleep(timing.Scale(1).Copyset().Peer + awaitedAnswerTTL) // the leader may have asked for blocks while the follower was catching up
			c.want(3, 0, filling(3))
			c.want(2, BlockBytes, filling(2)[BlockBytes:])
			if err := c.do(c.readOp(2, 0, make([]byte, 512))); !errors.Is(err, backend.ErrIO) {
				t.Errorf("a read of the block that only the absent replica has: %v, expected an error that may pass", err)
			}
			r := g.leader().replica.Load()
			testkit.ExpectProblem(t, []problem.Problem{r.Problem()}, problem.DataAwaited, "")
			if what := r.Trouble(); !strings.Contains(what, "waits for "+away.id.Name()) || len(r.Status().Lost) > 0 {
				t.Errorf("the leader's trouble is %q, and it has lost %v", what, r.Status().Lost)
			}

			// The others forget what they lack, and go on until the absent one needs a raft snapshot.
			for range 3 {
				c.write(1, 0, pattern(98, BlockBytes))
			}
			g.restart(behind.id)
			g.leaveBehind()
			g.until("both know what they lack", func() bool { return l.replica.Load().Trouble() != "" && behind.replica.Load().Trouble() != "" })
			w.hung.Store(0)
			g.start(away, nil)
			g.until("the block is back without a read", func() bool { return l.replica.Load().Trouble()+behind.replica.Load().Trouble() == "" })
			c.want(2, 0, pattern(99, BlockBytes))
			g.wantSameChunks()
			g.until("the marks are gone", func() bool {
				names, _ := filepath.Glob(behind.dir + "/raft/" + lostPrefix + "*")
				return len(names) == 0
			})
		}))
	}
}

func TestBlockThatWaitsForAHungPeerDelaysNoOther(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, c, w := newFilledRig(t, 2)
		l, follower := g.leader(), g.follower()
		away := g.third(l, follower)
		g.stop(away.id)
		w.hung.Store(uint32(away.id))
		rot(t, chunkFile(t, l, 1), dataAt, 1)
		rot(t, chunkFile(t, follower, 1), dataAt, 1)
		part := c.change(backend.OpWrite, 1, 512, pattern(99, 512), 512)
		for range 10 {
			waiting := []*call{newCall(part), newCall(c.readOp(1, 0, make([]byte, 512)))}
			for _, one := range waiting {
				l.replica.Load().Submit(&one.Op)
			}
			time.Sleep(time.Second)
			if took := takes(func() { c.write(2, 0, pattern(7, 512)); c.write(1, BlockBytes, pattern(7, 512)) }); took > 100*time.Millisecond {
				t.Fatalf("writes to other blocks took %v", took)
			}
			for _, one := range waiting {
				<-one.done
				if !errors.Is(one.Err, backend.ErrIO) {
					t.Fatalf("%v of the damaged block: %v, expected an error that may pass", one.Kind, one.Err)
				}
			}
		}
		w.hung.Store(0)
		g.start(away, nil)
		g.until("the write is made", func() bool { return c.do(part) == nil })
		want := filling(1)[:BlockBytes]
		copy(want[512:], part.Data)
		c.want(1, 0, want)
		g.wantSameChunks()
	})
}

func TestCatchUpTurnsToAnotherPeerIfTheLeaderSendsNothing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, c, w := newFilledRig(t, 8)
		m := g.follower()
		g.stop(m.id)
		for id := range backend.ChunkID(8) {
			c.write(id+1, 0, pattern(99, BlockBytes))
		}
		g.leaveBehind()
		w.hung.Store(uint32(g.leader().id))
		g.start(m, nil)
		if took := takes(g.wantSameChunks); took > 2*pullTimeout.First {
			t.Errorf("the catch-up took %v", took)
		}
	})
}

func TestExtentsOfALostFileComeFromItsRepair(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, _, _ := newFilledRig(t, 1)
		m := g.leader()
		path := chunkFile(t, m, 1)
		g.stop(m.id)
		rot(t, path, 4096+1, 1)
		g.start(m, nil)
		g.awaitAllApplied()
		g.makeLeader(m)
		extents, err := m.replica.Load().Extents(t.Context(), testVolume, chunkRef(1), 0, testChunkSize, nil)
		if err != nil || len(extents) != 1 || extents[0].Hole {
			t.Errorf("extents %v, %v; expected one with data", extents, err)
		}
	})
}
