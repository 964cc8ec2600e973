package mds

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Restored metadata may have the wrong role for a mirror. A secondary may have been promoted and written since, so it takes no
// round until an operator has decided. A primary may have been demoted and hold half a round, so each demotion leaves a mark
// on a copyset, by which the restored metadata notice it. A client that resumes its open proves that the volume is a primary.

const demotionBit = 1 << 59

// demotionMark returns the mark which says that a primary was demoted in the term that v has: see marks.go.
func demotionMark(v *store.Volume, on backend.CopysetID) backend.ChunkRef {
	return backend.ChunkRef{ID: backend.ChunkID(demotionBit | v.Mirror.Term), Copyset: on}
}

// markDemotion sets the demotion marks. It is called before an update that turns a primary into a secondary.
func (m *MDS) markDemotion(ctx context.Context, u pairing.Update) error {
	if m.mover.fences == nil || u.Record.State == pairing.Primary {
		return nil
	}
	for id, epoch := range u.Epochs {
		v, err := store.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return store.GetVolume(tx, id) })
		if err != nil || v.Mirror.Term == 0 || v.Epoch != epoch {
			return err
		}
		// A volume without segments needs no mark, since restored metadata refuse to read the newer ones.
		segments, _, err := m.SegmentsFrom(ctx, id, 0)
		if len(segments) > 0 {
			err = m.mover.fence(ctx, []backend.ChunkRef{demotionMark(v, segments[0].Chunks[0].Copyset)})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// markDemotedDoubtful sets the state pairing.Doubtful on the restored primaries that were demoted after the backup.
func (m *MDS) markDemotedDoubtful(ctx context.Context, inv *inventory, copysets []backend.CopysetInfo) error {
	for _, a := range inv.inOrder() {
		if a.volume == nil || a.volume.Mirror.Term == 0 || !a.volume.Restored {
			continue
		}
		marks, err := m.mover.findFenced(ctx, each.Map(copysets, func(c backend.CopysetInfo) backend.ChunkRef { return demotionMark(a.volume, c.ID) }))
		if err == nil && len(marks) > 0 {
			err = m.reviewMirror(ctx, a.id, a.volume.Mirror.Term)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// reviewMirror sets the state pairing.Doubtful on the mirror of a volume that is a secondary, or a primary in the term
// ended.
func (m *MDS) reviewMirror(ctx context.Context, id backend.VolumeID, ended uint64) error {
	return m.db.Update(ctx, func(tx store.Txn) error {
		v, err := store.GetVolume(tx, id)
		if err != nil {
			return err
		}
		if r, err := mirrorOf(tx, v); err != nil || r.ID != "" && v.State != backend.VolumeActive { // It was purged, so its mirror had ended.
			return cmp.Or(err, removeMirror(tx, r))
		}
		return editMirror(tx, v, func(r *pairing.Record) error {
			r.Pending = (pairing.Round{})
			if v.Mirror.Secondary || v.Mirror.Term == ended {
				r.State = pairing.Doubtful
			}
			return forgetLostRound(tx, r)
		})
	})
}

// forgetLostRound clears what a restored record says about the contents of its volumes. It keeps the last round only if
// the snapshots of all members still exist.
func forgetLostRound(tx store.Txn, r *pairing.Record) error {
	lost := false
	for _, member := range r.Members {
		_, s, err := readySnapshot(tx, member.Volume.At(member.Shown))
		if err != nil && !errors.Is(err, backend.ErrNotFound) {
			return err
		}
		lost = lost || err != nil || s.Hidden
	}
	for i := range r.Members {
		r.Members[i].Partial = (pairing.Partial{})
		if lost {
			r.Members[i].Shown = 0
		}
	}
	return nil
}

// resumeAsPrimary makes the volume's mirror a primary. A client has resumed its open, which only a primary allows.
func resumeAsPrimary(tx store.Txn, v *store.Volume) error {
	return editMirror(tx, v, func(r *pairing.Record) error {
		r.State = pairing.Primary
		return nil
	})
}

// DisownMirroredSnapshots is for a store that may have lost data without knowing where. The snapshots of its secondaries
// may then differ from the primary's, and no round may build on them. Sites identify a snapshot by its name and time, so
// each one gets another time. The next round then finds no common snapshot, and is a full copy.
func (m *MDS) DisownMirroredSnapshots(ctx context.Context) error {
	return m.db.Update(ctx, func(tx store.Txn) error {
		var stored []backend.Record
		err := store.ScanRecords(tx, pairing.Prefix, "", 0, func(r backend.Record) bool {
			stored = append(stored, r)
			return true
		})
		for _, record := range stored {
			err = cmp.Or(err, disownSnapshots(tx, record))
		}
		return err
	})
}

func disownSnapshots(tx store.Txn, stored backend.Record) error {
	r, err := pairing.Decode(stored)
	if err != nil || !r.State.Receives() {
		return err
	}
	r.State = pairing.Yielded
	for i := range r.Members {
		member := &r.Members[i]
		member.Equals, member.Partial = 0, pairing.Partial{}
		snapshots, err := store.SnapshotsOf(tx, member.Volume)
		for _, s := range snapshots {
			s.CreatedAt += int64(time.Millisecond)
			if (pairing.Snapshot{Name: s.Name}).IsRound() { // A primary without changes sends its last round again.
				s.Name = pairing.NewName(pairing.KindRound, time.Unix(0, s.CreatedAt))
			}
			err = cmp.Or(err, store.PutSnapshot(tx, &s))
		}
		if err != nil {
			return err
		}
	}
	return putMirror(tx, r)
}
