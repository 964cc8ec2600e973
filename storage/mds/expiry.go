package mds

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// The recycle bin does not use the time of day, because a clock that is ahead for a second would empty it. It uses the
// uptime: the time for which any MDS has served these metadata, by the monotonic clock. An MDS continues from the
// stored uptime. What its predecessor had not stored yet is lost, so a volume may be kept longer, but never less.

const (
	// The uptime is stored after firstNote, and then at growing intervals of at most lastNote. So it advances even if
	// the MDS restarts often, and it is stored only while the recycle bin has volumes or a snapshot is locked.
	firstNote, lastNote = time.Minute, 10 * time.Minute
	// datedAtOnce is how many volumes that an older release has removed get their uptime in one transaction.
	datedAtOnce = 1000
)

// uptime is the clock of the recycle bin and of locks. Its readings are above 0.
type uptime struct {
	stored time.Duration
	since  time.Time
}

func (u uptime) now() time.Duration { return max(u.stored, 1) + time.Since(u.since) }

// nextNote returns the time until the uptime should be stored again.
func (u uptime) nextNote() time.Duration { return min(max(time.Since(u.since), firstNote), lastNote) }

func (m *MDS) noteUptime(ctx context.Context) error {
	return m.db.Update(ctx, func(tx store.Txn) error { return store.NoteUptime(tx, m.uptime.now()) })
}

// recycle puts a volume into the recycle bin, where its time begins now.
func (m *MDS) recycle(tx store.Txn, v *store.Volume) error {
	v.State, v.RecycledAt = backend.VolumeRecycled, m.now().UnixNano()
	if err := store.PutRecycled(tx, v); err != nil {
		return err
	}
	return store.PutRemovalUptime(tx, v, m.uptime.now())
}

// removal is a volume that can be recovered, with the uptime at which it was removed.
type removal struct {
	id backend.VolumeID
	at time.Duration
}

// removals lists the recoverable volumes that are neither held nor locked, the oldest first. A volume that an older
// release has removed counts as removed now. unlock is the uptime at which the first of the locked ones is free, or 0.
func (m *MDS) removals(ctx context.Context) (all []removal, unlock time.Duration, err error) {
	var undated []backend.VolumeID
	now := m.uptime.now()
	err = m.db.View(ctx, func(tx store.Txn) error {
		volumes, err := store.Recycled(tx)
		for i := 0; i < len(volumes) && err == nil; i++ {
			var at time.Duration
			standing, failed := store.GetStanding(tx, volumes[i].ID)
			if failed != nil {
				return failed
			}
			at, err = store.RemovalUptime(tx, volumes[i])
			if volumes[i].State == store.VolumePurging || standing.Held {
				continue
			}
			if end := volumes[i].LockEnd; end > now {
				unlock = min(cmp.Or(unlock, end), end)
				continue
			}
			all = append(all, removal{volumes[i].ID, cmp.Or(at, now)})
			if at == 0 {
				undated = append(undated, volumes[i].ID)
			}
		}
		return err
	})
	if err != nil {
		return nil, 0, fmt.Errorf("list the recycle bin: %w", err)
	}
	for ids := range slices.Chunk(undated, datedAtOnce) {
		if m.stampRemovals(ctx, ids, now) != nil { // a full disk must not stop the purger, and the next list tries again
			break
		}
	}
	slices.SortStableFunc(all, func(a, b removal) int { return cmp.Compare(a.at, b.at) })
	return all, unlock, nil
}

// expiredBy returns a check for markPurging that accepts the volumes removed at or before an uptime. It returns
// backend.ErrBusy for others, because a volume may have been recovered and removed again since it was listed.
func expiredBy(cutoff time.Duration) func(store.Txn, *store.Volume) error {
	return func(tx store.Txn, v *store.Volume) error {
		if s, err := store.GetStanding(tx, v.ID); err != nil || s.Held && v.State != store.VolumePurging {
			return cmp.Or(err, fmt.Errorf("%w: it is held since a restore of the metadata", backend.ErrBusy))
		}
		at, err := store.RemovalUptime(tx, v)
		if err == nil && v.State != store.VolumePurging && at > cutoff {
			return fmt.Errorf("%w: it is kept for another %v", backend.ErrBusy, at-cutoff)
		}
		return err
	}
}

// interrupted returns the volumes whose purge has begun, and can go on.
func (p *Purger) interrupted(ctx context.Context) (ids []backend.VolumeID, err error) {
	err = p.mds.db.purging.review(ctx, p.mds.db, func(_ store.Txn, v *store.Volume) (bool, error) {
		// A volume with clones is due again when their number has changed.
		due := v.State == store.VolumePurging && (v.Clones == 0 || v.Clones != p.shrunk[v.ID].clones)
		if due {
			ids = append(ids, v.ID)
		}
		return due, nil
	})
	return ids, err
}
