package copyset

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func (g *rig) step(kind backend.StepKind, version uint32, keep ...uint32) (err error) {
	g.until("a leader has taken the step", func() bool {
		err = g.leader().replica.Load().Step(g.t.Context(), backend.SnapshotStep{Kind: kind, Volume: testVolume, Version: version, Keep: keep})
		return !retriable(err)
	})
	return err
}

func (g *rig) must(err error) {
	g.t.Helper()
	if err != nil {
		g.t.Fatal(err)
	}
}

func (g *rig) cut(version uint32) {
	g.t.Helper()
	g.must(errors.Join(g.step(backend.StepPrepare, version), g.step(backend.StepCut, version)))
}

// mergeNow does not wait for the leader's next look.
func (g *rig) mergeNow() {
	g.until("the layers are merged", func() bool {
		r := g.leader().replica.Load()
		l := r.lead.Load()
		return l != nil && r.merges.mergeAll(l) == nil && r.lead.Load() == l
	})
}

func (g *rig) makeLeader(m *member) {
	g.until("the member leads", func() bool {
		_ = g.leader().replica.Load().TransferLeadership(g.t.Context(), m.id)
		return g.leader() == m
	})
}

// shows compares the beginning of chunk 1 as of a version, 0 for now.
func (c *client) shows(version uint32, want []byte) error {
	op := c.readOp(1, 0, make([]byte, len(want)))
	op.Volume = op.Volume.At(version)
	if err := c.do(op); err != nil || bytes.Equal(op.Data, want) {
		return err
	}
	return fmt.Errorf("%w in %v", errWrongData, op.Volume)
}

// threeVersions gives chunk 1 two layers, and returns its content now and in the snapshots 1 and 2.
func (c *client) threeVersions() (want [3][]byte) {
	want[1] = pattern(1, 16<<10)
	c.write(1, 0, want[1])
	c.g.cut(1)
	want[2] = slices.Concat(want[1][:100], pattern(2, 5000), want[1][5100:])
	c.write(1, 100, pattern(2, 5000))
	c.g.cut(2)
	want[0] = slices.Concat(want[2][:4000], make([]byte, 5000), want[2][9000:])
	c.g.must(c.do(c.change(backend.OpTrim, 1, 4000, nil, 5000)))
	return want
}

func (c *client) wantVersions(want [3][]byte) {
	c.g.t.Helper()
	c.g.must(errors.Join(c.shows(0, want[0]), c.shows(1, want[1]), c.shows(2, want[2])))
}

func layerFile(m *member, version uint32) string {
	return fmt.Sprintf("%s/chunks/01/%016x", m.dir, uint64(state.LayerID(1, version)))
}

func TestReplicaThatCaughtUpServesSnapshots(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		c, m := g.client(1), g.follower()
		g.stop(m.id)
		want := c.threeVersions()
		g.snapshotAll()
		g.start(m, nil)
		g.wantSameChunks()
		g.makeLeader(m)
		c.wantVersions(want)
		if st := m.replica.Load().Status(); st.NewestChunk != 1 {
			t.Errorf("the MDS would hear of %v, which it has never given out", st.NewestChunk)
		}
		g.until("the volume is deleted", func() bool {
			return g.leader().replica.Load().Delete(t.Context(), testVolume, []backend.ChunkRef{chunkRef(1)}) == nil
		})
		g.awaitAllApplied()
		if files, _ := m.store.ChunkIDs(t.Context()); len(files) != 0 {
			t.Errorf("a deleted chunk has left %v", files)
		}
	})
}

func TestDamagedLayersAreRepaired(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c := g.client(1)
		want := c.threeVersions()
		g.snapshotAll()
		rot(t, layerFile(g.leader(), 2), dataAt+7, 3)
		c.wantVersions(want)
		m := g.follower()
		rot(t, layerFile(m, 3), dataAt+7, 3)
		if res, err := m.replica.Load().Scrub(t.Context(), nil); err != nil || res.Chunks != 3 || res.Repaired == 0 {
			t.Errorf("scrub: %+v, %v", res, err)
		}
		g.stop(m.id)
		g.must(os.Remove(layerFile(m, 2)))
		g.start(m, nil)
		g.makeLeader(m)
		c.wantVersions(want)
	})
}

// The replica is alone, so that it would lose what it takes for damaged.
func TestReplayDoesNotMissMergedLayers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 1, nil)
		c := g.client(1)
		want := c.threeVersions()
		g.snapshotAll()
		c.write(1, 10, want[0][10:20])
		g.must(g.step(backend.StepKeep, 2, 1))
		g.mergeNow()
		r := g.restart(1)
		g.must(errors.Join(c.shows(0, want[0]), c.shows(1, want[1])))
		if err := c.shows(2, want[2]); !errors.Is(err, backend.ErrStaleEpoch) {
			t.Errorf("a removed snapshot: %v", err)
		}
		if files, _ := r.store.ChunkIDs(t.Context()); len(files) != 2 || r.Trouble() != "" {
			t.Errorf("files %v, trouble %q", files, r.Trouble())
		}
	})
}

func TestSnapshotsCannotBeChanged(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := newRig(t, 1, nil).client(1)
		want := c.threeVersions()
		op := c.change(backend.OpTrim, 1, 0, nil, BlockBytes)
		op.Volume = op.Volume.At(1)
		if err := c.do(op); !errors.Is(err, backend.ErrReadOnly) {
			t.Errorf("by the id of the snapshot: %v", err)
		}
		if err := c.do(c.change(backend.OpTrim, state.LayerID(1, 2), 0, nil, BlockBytes)); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("by the id of a layer: %v", err)
		}
		c.wantVersions(want)
	})
}

func TestWritesGoOnIfTheCutDoesNotCome(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 1, nil)
		began := time.Now()
		g.must(g.step(backend.StepPrepare, 1))
		g.client(1).write(1, 0, pattern(1, 512))
		if took := time.Since(began); took < backend.SnapshotPause {
			t.Errorf("the write has waited for %v only", took)
		}
		for _, kind := range []backend.StepKind{backend.StepPrepare, backend.StepCut} {
			if err := g.step(kind, 1); !errors.Is(err, backend.ErrConflict) {
				t.Errorf("step %d after the write: %v", kind, err)
			}
		}
	})
}

func TestReadsAreRightWhileLayersComeAndGo(t *testing.T) {
	g := newRig(t, 1, nil)
	c, want := g.client(1), pattern(1, testChunkSize)
	c.write(1, 0, want)
	var stop atomic.Bool
	var readers sync.WaitGroup
	defer readers.Wait()
	defer stop.Store(true)
	for range 4 {
		readers.Go(func() {
			for !stop.Load() {
				if err := c.shows(0, want); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for version, began := uint32(1), time.Now(); time.Since(began) < time.Second/2; version++ {
		g.cut(version)
		for off := int64(0); off < testChunkSize; off += 4 * BlockBytes {
			c.write(1, off, want[off:][:5000])
		}
		g.must(g.step(backend.StepKeep, version))
		g.mergeNow()
	}
}

// A gateway of release 3 zeroes a flattened clone without FlagClone, but writes to it with the flag.
func TestFlattenedCloneTakesPartOfABlockInAChunkOutsideItsLayers(t *testing.T) {
	for name, meanwhile := range map[string]func(*rig){
		"without snapshots": func(*rig) {},
		"with a snapshot":   func(g *rig) { g.cut(2) },
		"after a snapshot":  func(g *rig) { g.cut(2); g.must(g.step(backend.StepKeep, 2, backend.CloneBase)) },
	} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			g := newRig(t, 3, nil)
			c, want := g.client(1), make([]byte, 4*BlockBytes)
			zero := c.change(backend.OpZero, 1, 0, nil, int64(len(want)))
			zero.Flags = backend.FlagNoHole
			g.must(c.do(zero))
			meanwhile(g)
			for i, part := range [][2]int{{512, 512}, {BlockBytes, BlockBytes}, {1024, 100}} { // the second stores the base
				data := pattern(byte(i+1), part[1])
				write := c.change(backend.OpWrite, 1, int64(part[0]), data, int64(len(data)))
				write.Flags = backend.FlagClone
				g.must(c.once(g.leader(), write))
				copy(want[part[0]:], data)
				c.want(1, 0, want)
			}
			g.wantSameChunks()
		}))
	}
}

func TestFullDiskTakesOnlyTrimsThatCopyNothing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c, data := g.client(1), pattern(1, 2*BlockBytes)
		c.write(1, 0, data)
		g.cut(1)
		leader := g.leader()
		leader.replica.Load().Full(true)
		if err := c.once(leader, c.change(backend.OpTrim, 1, 512, nil, 512)); !errors.Is(err, backend.ErrNoSpace) {
			t.Errorf("a trim of part of a block that a snapshot shares: %v", err)
		}
		g.must(c.once(leader, c.change(backend.OpTrim, 1, BlockBytes, nil, BlockBytes)))
		c.want(1, 0, append(data[:BlockBytes:BlockBytes], make([]byte, BlockBytes)...))
	})
}
