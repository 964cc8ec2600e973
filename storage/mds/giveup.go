package mds

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Data that restored metadata cannot account for is destroyed only in this file, and only for volumes that an operator
// has given up.

// givenUp returns the accounts with kept data that an operator has given up: by naming the volume, or by removing a
// volume that has lost data. A removal from before the backup does not count, since it may have been undone.
func (inv *inventory) givenUp(r *store.Restored, named []backend.VolumeID) []*account {
	return slices.DeleteFunc(inv.inOrder(), func(a *account) bool {
		removed := a.isLost() && !a.standing.Held && a.volume.RecycledAt > r.At
		return !a.needsOperator() || !removed && !slices.Contains(named, a.id)
	})
}

// endResumption fences a gateway that had the volume open before the restore and has not resumed, because it may have
// written the chunks that are about to be freed. It also fences a present owner if some of the volume's segments are
// gone.
func (m *MDS) endResumption(ctx context.Context, a *account) error {
	if len(a.unplaced) == 0 && !a.isLost() {
		return nil
	}
	return m.changeAccounted(ctx, a, func(_ store.Txn, v *store.Volume) error {
		if v.Restored || v.State != backend.VolumeActive || len(a.fenced) > 0 && !a.volume.Restored {
			v.Epoch = max(v.Epoch, v.Floor) + 1
			v.Floor, v.Restored, v.Lease, v.Unclosed = 0, false, nil, true
		}
		return nil
	})
}

// giveUp frees a volume's unplaced chunks, and leaves its newer snapshots to the reaper. A loss is recorded first,
// because those chunks may be the only evidence of it.
func (m *MDS) giveUp(ctx context.Context, a *account) error {
	err := m.changeAccounted(ctx, a, func(tx store.Txn, v *store.Volume) error {
		if a.isLost() {
			if err := errors.Join(m.markLost(tx, v, a), store.ChangeStanding(tx, v.ID, func(s *store.Standing) { s.GivenUp = true })); err != nil {
				return err
			}
		}
		_, err := abandonUnfinished(tx, v.ID)
		return errors.Join(err, abandonUpTo(tx, v, a.newestVersion))
	})
	if err != nil {
		return err
	}
	epoch := backend.Epoch(0)
	if a.volume != nil {
		epoch = max(a.volume.Epoch, 1)
	}
	if err := m.freeNewer(ctx, a.id, epoch, a.unplaced); err != nil {
		return err
	}
	m.log.Warn("an operator has given up what the restored metadata cannot account for", "volume", uint64(a.id), "name", a.name(), "chunks", len(a.unplaced), "snapshots", len(a.newerSnapshots))
	return m.changeAccounted(ctx, a, m.clearMarks)
}

// freeNewer deletes chunks that are in no segment of their volume. It fences them first, so that they do not read as
// zeros if newer metadata are restored after all. It also fences the volume's opens below epoch. With epoch 0, the
// whole volume counts as deleted.
func (m *MDS) freeNewer(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, chunks []backend.ChunkRef) error {
	if len(chunks) == 0 {
		return nil
	}
	err := m.mover.fenceIfPossible(ctx, chunks)
	if err == nil {
		err = m.chunks.DeleteBefore(ctx, id, epoch, chunks)
	}
	if err != nil {
		return fmt.Errorf("free what is newer of %v: %w", id, err)
	}
	return nil
}
