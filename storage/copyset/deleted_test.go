package copyset

import (
	"errors"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// Whoever lost a volume and does not know that it is deleted must not make its chunks
// again: nobody would ever free them.
func TestDeletedVolumeMakesNoChunkAgain(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		c := g.client(3)
		c.write(1, 0, pattern(1, 512))
		late := c.change(backend.OpWrite, 1, 0, pattern(2, 512), 512)
		c.write(2, 0, pattern(3, 512))
		if err := g.leader().replica.Load().Delete(t.Context(), testVolume, []backend.ChunkRef{chunkRef(1), chunkRef(2)}); err != nil {
			t.Fatal(err)
		}
		refused := func(when string) {
			t.Helper()
			newer := g.client(4)
			for _, tc := range []struct {
				name string
				op   backend.Op
			}{
				{"a change that was under way", late},
				{"a new change", c.change(backend.OpWrite, 2, 0, pattern(4, 512), 512)},
				{"a read", c.readOp(1, 0, make([]byte, 512))},
				{"a flush", backend.Op{Kind: backend.OpFlush, Volume: testVolume, Epoch: 3}},
				{"a change of a newer open", newer.change(backend.OpWrite, 1, 0, pattern(4, 512), 512)},
				{"a flush of a newer open", backend.Op{Kind: backend.OpFlush, Volume: testVolume, Epoch: 9}},
			} {
				if err := c.do(tc.op); !errors.Is(err, backend.ErrStaleEpoch) {
					t.Errorf("%s, %s: %v, expected ErrStaleEpoch", tc.name, when, err)
				}
			}
			g.awaitAllApplied()
			for _, m := range g.members {
				if ids := m.replica.Load().ChunkIDs(); len(ids) != 0 {
					t.Errorf("%s: member %d holds %v", when, m.id, ids)
				}
			}
		}
		refused("right after")
		g.snapshotAll()
		for id := range g.members {
			g.restart(id)
		}
		refused("after a restart from a raft snapshot")
	})
}

// Metadata that were restored do not know some chunks of a volume. They are listed, and go without
// the volume, except for its opens from before.
func TestLostChunksGoWithoutTheVolume(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		earlier, c := g.client(3), g.client(4)
		earlier.write(1, 0, pattern(1, 512))
		for chunk := backend.ChunkID(2); chunk <= 6; chunk++ {
			earlier.write(chunk, 0, pattern(2, 512))
		}
		leader := g.leader().replica.Load()
		var lost []backend.ChunkRef
		for after, more := backend.ChunkID(2), true; more; after = lost[len(lost)-1].ID {
			var page []backend.OwnedChunk
			var err error
			if page, more, err = leader.List(after, 5, 2); err != nil || len(page) == 0 || len(page) > 2 {
				t.Fatalf("after %d: %v, %v", after, page, err)
			}
			for _, one := range page {
				if one.Volume != testVolume {
					t.Errorf("%v is said to be of %v", one.ID, one.Volume)
				}
				lost = append(lost, one.ChunkRef)
			}
		}
		if want := []backend.ChunkRef{chunkRef(3), chunkRef(4), chunkRef(5)}; !slices.Equal(lost, want) {
			t.Errorf("chunks above 2 and up to 5 are %v, want %v", lost, want)
		}
		if _, _, err := g.follower().replica.Load().List(0, 9, 9); !errors.Is(err, backend.ErrNotLeader) {
			t.Errorf("a follower lists chunks: %v", err)
		}
		if err := leader.DeleteBefore(t.Context(), testVolume, 4, lost); err != nil {
			t.Fatal(err)
		}
		if err := earlier.do(earlier.change(backend.OpWrite, 3, 0, pattern(3, 512), 512)); !errors.Is(err, backend.ErrStaleEpoch) {
			t.Errorf("an open from before makes a chunk again: %v", err)
		}
		c.want(1, 0, pattern(1, 512))
		c.write(6, 0, pattern(4, 512))
		if left, more, err := leader.List(0, 9, 9); err != nil || more || len(left) != 3 {
			t.Errorf("left are %v, %v", left, err)
		}
	})
}

// The log is cut behind a raft snapshot: nothing would free the chunks once more.
func TestFreedChunksStayFreedAfterAPowerCut(t *testing.T) {
	tier.SkipQuick(t)
	for seed := range uint64(3) {
		disk := crashfs.New(crashfs.Options{})
		g := &rig{t: t, members: make(map[backend.ServerID]*member), leaders: make(map[backend.ServerID]uint64)}
		g.tune = func(o *Options) { o.TrailingLogs = 1 }
		m := g.add(1)
		m.dir, m.fs = "/data", disk
		g.start(m, []backend.ServerID{1})
		g.client(1).write(1, 0, pattern(1, 512))
		g.snapshotAll()
		if err := m.replica.Load().Delete(t.Context(), testVolume, []backend.ChunkRef{chunkRef(1)}); err != nil {
			t.Fatal(err)
		}
		g.snapshotAll()
		after := disk.Crash(seed)
		g.stop(1)
		m.fs = after
		g.start(m, nil)
		if ids, err := m.store.ChunkIDs(t.Context()); err != nil || len(ids) != 0 {
			t.Errorf("seed %d: the store holds %v, %v", seed, ids, err)
		}
		g.stop(1)
	}
}

func TestEpochOfDeletedVolumesIsNobodys(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 1, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		for _, kind := range []backend.OpKind{backend.OpFlush, backend.OpWrite, backend.OpRead} {
			op := backend.Op{Kind: kind, Volume: testVolume, Epoch: state.DeletedEpoch, Session: 1, Seq: 2, Low: 1, Chunk: chunkRef(1), Len: 512, Data: make([]byte, 512)}
			if err := c.do(op); !errors.Is(err, backend.ErrInvalid) {
				t.Errorf("%v: %v, expected ErrInvalid", kind, err)
			}
		}
		c.want(1, 0, pattern(1, 512))
	})
}

func TestCopysetTellsWhatWasDeleted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 1, nil)
		g.client(1).threeVersions()
		r, v := g.leader().replica.Load(), backend.VolumeID(testVolume)
		asked := []backend.VolumeID{v, v.At(1), v.At(2), v.At(3), v + 1}
		want := func(ids ...backend.VolumeID) {
			t.Helper()
			if got, err := r.FindDeleted(t.Context(), asked); err != nil || !slices.Equal(got, ids) {
				t.Errorf("deleted are %v, %v; want %v", got, err, ids)
			}
		}
		want()
		g.must(r.Step(t.Context(), backend.SnapshotStep{Kind: backend.StepKeep, Volume: v, Version: 1}))
		want(v.At(1))
		g.must(r.Delete(t.Context(), v, []backend.ChunkRef{chunkRef(1)}))
		want(asked[:4]...)
	})
}
