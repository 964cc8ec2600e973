package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Waste is the old chunks of a move, and the copies of a cancelled one. It is deleted in the background after the move
// has ended, so that no command waits for a pool that the volume does not need. Its records stay until then, so a crash
// leaks no space.

var sweepPause = timing.Backoff{First: 2 * time.Second, Last: time.Minute}

func (m *mover) runSweeper(ctx context.Context) {
	for failures, pause := 0, time.Duration(0); m.fences != nil && waits.Nap(ctx, pause, m.wasted); {
		if m.sweep(ctx, 0) == nil {
			failures, pause = 0, waits.Forever
		} else {
			failures, pause = failures+1, sweepPause.At(failures)
		}
	}
}

// sweep deletes the waste of a volume, or for 0 of all volumes. After a failure, it skips waste that begins on one of
// the same copysets.
func (m *mover) sweep(ctx context.Context, id backend.VolumeID) error {
	all, err := store.Read(ctx, m.db, store.AllWaste)
	if err != nil || len(all) == 0 {
		return err
	} else if err := cmp.Or(m.cluster.AwaitWitnesses(ctx), m.db.View(ctx, checkAccepted)); err != nil {
		return err
	}
	troubled := map[backend.CopysetID]int64{}
	for _, w := range all {
		if id != 0 && w.Volume != id || troubled[w.Chunks[0].Copyset] > 0 {
			continue
		} else if failure := m.delete(ctx, w); failure != nil {
			err = failure
			maps.Copy(troubled, countByCopyset(w.Chunks))
		}
	}
	return err
}

// delete frees waste, unless its volume is still moving. It also tells the copysets which snapshots were removed since
// the volume left them.
func (m *mover) delete(ctx context.Context, w store.Waste) error {
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	v, err := store.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return store.GetVolume(tx, w.Volume) })
	lives := err == nil && v.State != store.VolumePurging
	if lives && v.MovingFrom != "" || err != nil && !errors.Is(err, backend.ErrNotFound) {
		return err
	} else if err := m.free(ctx, w.Volume, w.Chunks); err != nil {
		return err
	}
	if lives {
		if err := m.tellRemovals(ctx, w.Volume, m.cluster.Remaining(w.Chunks)); err != nil {
			return err
		}
	}
	return m.db.Update(ctx, func(tx store.Txn) error {
		if first, err := store.DeleteWaste(tx, w); err != nil || !first {
			return err
		}
		return subtractChunks(tx, countByCopyset(w.Chunks))
	})
}

// free fences and deletes the chunks of a segment.
func (m *mover) free(ctx context.Context, id backend.VolumeID, chunks []backend.ChunkRef) error {
	if err := m.fence(ctx, chunks); err != nil {
		return err
	}
	if err := m.chunks.DeleteBefore(ctx, id, 1, m.cluster.Remaining(chunks)); err != nil { // no open has an epoch below 1
		return fmt.Errorf("%w: delete the chunks that a move has left: %v", backend.ErrUnreachable, err)
	}
	return nil
}
