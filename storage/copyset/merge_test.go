package copyset

import (
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// A volume can move to another pool right after its last snapshot is removed, so its old chunks are fenced unmerged.
func TestFencedChunkDoesNotBlockTheMergesOfOthers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 1, nil)
		c, r := g.client(1), g.leader().replica.Load()
		const fenced, other = 1, 2
		c.write(fenced, 0, pattern(1, 4*BlockBytes))
		c.write(other, 0, pattern(1, 4*BlockBytes))
		g.cut(1)
		c.write(fenced, 0, pattern(2, BlockBytes))
		c.write(other, 0, pattern(2, BlockBytes))
		g.must(r.FenceChunks(t.Context(), []backend.ChunkID{fenced}, false))
		g.must(g.step(backend.StepKeep, 1))

		time.Sleep(3 * mergeLook)
		if work, some := r.state.NextMerge(fenced); some {
			t.Errorf("the leader keeps trying to merge %+v", work)
		}
		g.must(r.Delete(t.Context(), testVolume, []backend.ChunkRef{chunkRef(fenced)}))
		g.awaitAllApplied()
		if files, err := r.store.ChunkIDs(t.Context()); err != nil || len(files) != 1 || files[0] != other {
			t.Errorf("the files are %v (%v), want only the merged chunk", files, err)
		}
	})
}

func TestMergeCarriesALostBlockAlong(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g, want := newRig(t, 1, nil), pattern(1, 2*BlockBytes)
		g.cut(1)
		g.client(1).write(1, 0, want)
		rot(t, layerFile(g.members[1], 2), dataAt+BlockBytes+7, 1)
		g.must(g.step(backend.StepKeep, 1))
		leader := g.leader().replica.Load()
		g.until("the layer is gone", func() bool { return len(leader.state.Layers.Shown(1)) == 0 })
		g.until("the status names the block", func() bool { return leader.Problem().Kind == problem.DataLost })
		if err := readSecondBlock(leader); !errors.Is(err, backend.ErrChecksum) {
			t.Errorf("the read of the lost block ends with %v", err)
		}
		g.client(1).want(1, 0, want[:BlockBytes])
	})
}
