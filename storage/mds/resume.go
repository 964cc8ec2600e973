package mds

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

var _ backend.Resumer = (*MDS)(nil)

// ResumeVolume implements backend.Resumer.
func (m *MDS) ResumeVolume(ctx context.Context, r backend.Resumption) error {
	if err := store.CheckOwner(r.Owner); err != nil {
		return err
	}
	if r.Opened.State == backend.VolumeSecondary { // The metadata may not know that it holds half a round.
		return fmt.Errorf("%w: the open of a secondary ends with a restore of the metadata", backend.ErrStaleEpoch)
	}
	if err := m.checkResumedSegments(ctx, r); err != nil {
		return err
	}
	err := m.db.Update(ctx, func(tx store.Txn) error {
		v, err := store.GetVolume(tx, r.Volume)
		if errors.Is(err, backend.ErrNotFound) {
			v, err = adoptVolume(tx, r)
		}
		if err != nil {
			return err
		}
		if !v.Resumable(r.Epoch) {
			return checkEpoch(v, r.Epoch) // nil if it has resumed already
		}
		if err := reactivate(tx, v); err != nil {
			return err
		}
		keep := keepSegment
		if r.KnowsPools {
			keep = keepMovedSegment
		}
		for _, s := range r.Segments {
			if err := keep(tx, v, s); err != nil {
				return err
			}
		}
		if r.More {
			return nil
		}
		if r.Size > v.Size {
			if err := store.CheckSize(r.Size, v.Geometry); err != nil {
				return err
			}
			v.Size = r.Size
		}
		if err := adoptChanges(tx, v, r); err != nil {
			return err
		}
		v.Epoch, v.Lease, v.Restored = r.Epoch, store.NewLease(r.Owner), false
		return errors.Join(noteResumed(tx, v, r.Opened.Partial), store.PutVolume(tx, v), resumeAsPrimary(tx, v))
	})
	if err != nil {
		return fmt.Errorf("resume %s after a restore: %w", r.Volume, err)
	}
	if !r.More {
		m.renewals.renew(backend.Open{Volume: r.Volume, Epoch: r.Epoch})
		m.log.Info("an open from before the restore goes on", "volume", uint64(r.Volume), "epoch", uint64(r.Epoch), "owner", r.Owner)
	}
	return nil
}

// noteResumed records that the metadata have all segments of a volume again. That is not so if its owner had opened it
// as a partial volume, after an earlier restore. The caller stores v.
func noteResumed(tx store.Txn, v *store.Volume, partial bool) error {
	return store.ChangeStanding(tx, v.ID, func(s *store.Standing) {
		v.Partial = partial || s.Lost
		if !v.Partial {
			s.Resumed, s.IncompleteSince = true, time.Time{}
		}
	})
}

// reactivate takes a volume out of the recycle bin. Its resumed open shows that it was recovered after the backup.
func reactivate(tx store.Txn, v *store.Volume) error {
	switch v.State {
	case backend.VolumeActive:
		return nil
	case store.VolumePurging:
		return fmt.Errorf("%w: its data is being deleted", backend.ErrStaleEpoch)
	}
	if err := linkFirstFree(tx, v, v.Name); err != nil {
		return err
	}
	if err := leaveBin(tx, v); err != nil {
		return err
	}
	return store.PutVolume(tx, v)
}

// keepSegment stores a segment that was allocated after the backup.
func keepSegment(tx store.Txn, v *store.Volume, s backend.Segment) error {
	id := store.SegmentID{Volume: v.ID, Index: s.Index}
	known, err := store.GetSegment(tx, id)
	switch {
	case err != nil:
		return err
	case slices.Equal(known, s.Chunks):
		return nil
	case known != nil:
		return fmt.Errorf("%w: segment %d of %s has other chunks", backend.ErrConflict, s.Index, v.ID)
	}
	return keepNewChunks(tx, v, s)
}

// keepNewChunks gives a segment chunks that were allocated after the backup.
func keepNewChunks(tx store.Txn, v *store.Volume, s backend.Segment) error {
	if len(s.Chunks) != v.Geometry.ChunksPerSegment() {
		return fmt.Errorf("%w: segment %d of %s with %d chunks", backend.ErrInvalid, s.Index, v.ID, len(s.Chunks))
	}
	restored, err := store.GetRestored(tx)
	if err != nil {
		return err
	}
	onCopyset := map[backend.CopysetID]int64{}
	for _, c := range s.Chunks {
		if restored == nil || c.ID <= restored.After || c.ID > restored.UpTo || c.Size != v.Geometry.ChunkSize {
			return fmt.Errorf("%w: segment %d of %s has %v, which was not allocated after the backup", backend.ErrInvalid, s.Index, v.ID, c.ID)
		}
		onCopyset[c.Copyset]++
	}
	for copyset, more := range onCopyset {
		n, err := store.ChunkCount(tx, copyset)
		if err == nil {
			err = store.PutChunkCount(tx, copyset, n+more)
		}
		if err != nil {
			return err
		}
	}
	return store.PutSegment(tx, store.SegmentID{Volume: v.ID, Index: s.Index}, s.Chunks)
}
