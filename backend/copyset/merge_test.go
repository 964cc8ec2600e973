package copyset

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/virtual"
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
		g.must(r.FenceChunks(t.Context(), []backend.ChunkID{fenced}))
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
