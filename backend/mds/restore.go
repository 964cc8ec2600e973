package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/mds/internal/txn"
	"github.com/opencurve/curve-nbd/backend/mds/store"
)

// ChunkKeeper is what a restore needs of the chunkservers: see remote.Chunks.
type ChunkKeeper interface {
	List(ctx context.Context, copyset backend.CopysetID, after, upTo backend.ChunkID) ([]backend.OwnedChunk, error)
	FindDeleted(ctx context.Context, copyset backend.CopysetID, ids []backend.VolumeID) ([]backend.VolumeID, error)
	Usage(ctx context.Context, chunks []backend.ChunkRef) (int64, error)
	DeleteBefore(ctx context.Context, volume backend.VolumeID, epoch backend.Epoch, chunks []backend.ChunkRef) error
}

// newer are the chunks of one volume that are newer than the copy from which the metadata were
// restored.
type newer struct {
	volume backend.VolumeID
	// known is nil for a volume that is newer, too.
	known  *store.Volume
	chunks []backend.ChunkRef
}

// newerOf returns those of a volume, nil for none.
func newerOf(all []newer, id backend.VolumeID) *newer {
	if i := slices.IndexFunc(all, func(n newer) bool { return n.volume == id }); i >= 0 {
		return &all[i]
	}
	return nil
}

// Restore says whether the metadata are those of an older copy, and what the chunkservers have that
// is newer. Zero if there is nothing to accept.
func (m *MDS) Restore(ctx context.Context) (answer backend.Restore, err error) {
	r, err := txn.Read(ctx, m.db, store.GetRestored)
	if err != nil || r == nil {
		return answer, err
	}
	answer.At = time.Unix(0, r.At).UTC()
	if r.BackupAt != 0 {
		answer.BackupAt = time.Unix(0, r.BackupAt).UTC()
	}
	all, err := m.findNewer(ctx, r)
	if err != nil {
		return answer, err
	}
	for _, n := range all {
		bytes, err := m.chunks.Usage(ctx, n.chunks)
		if err != nil {
			return answer, fmt.Errorf("size of what is newer: %w", err)
		}
		one := backend.NewerChunks{Volume: n.volume, Chunks: len(n.chunks), Bytes: bytes}
		if n.known != nil {
			one.Name = n.known.Name
		}
		answer.Newer = append(answer.Newer, one)
	}
	answer.Obsolete, err = m.findObsolete(ctx, all)
	return answer, err
}

// isPartial says whether restored metadata know a volume only in part: what clients have written for the first
// time since would read as zeros. Who restores a backup has chosen to go on with the rest. Nobody has chosen an
// old copy, so that the volume is not opened: ErrIO.
func (m *MDS) isPartial(ctx context.Context, name string) (bool, error) {
	r, err := txn.Read(ctx, m.db, store.GetRestored)
	if err != nil || r == nil || m.chunks == nil {
		return false, err
	}
	v, err := txn.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return findVolume(tx, name) })
	if err != nil || !v.Restored { // it was looked at before, or the gateway that has it knows all
		return false, err
	}
	all, err := m.findNewer(ctx, r)
	if err != nil {
		return false, err
	}
	if newerOf(all, v.ID) == nil {
		return false, nil
	}
	if r.BackupAt == 0 {
		return true, errPartial
	}
	return true, nil
}

var errPartial = fmt.Errorf("%w: the metadata are those of an older copy, and do not know where in the volume something was written since. "+
	"To get newer metadata back, stop all MDS and use `curve-nbd mds rebuild --before-restore`; to do without what is newer, use `curve-nbd mds accept-restore`",
	backend.ErrIO)

// checkPartial returns an error for a segment that the metadata do not have, if that may be due to a restore.
func checkPartial(tx store.Txn, v *store.Volume) error {
	if !v.Partial {
		return nil
	}
	r, err := store.GetRestored(tx)
	if err == nil && r != nil {
		err = errPartial
	}
	return err
}

// findNewer asks all copysets for chunks that are in no segment, and sorts them by volume.
func (m *MDS) findNewer(ctx context.Context, r *store.Restored) ([]newer, error) {
	if m.chunks == nil || m.Cluster == nil {
		return nil, fmt.Errorf("%w: this MDS has no chunkservers to ask", backend.ErrNotSupported)
	}
	copysets, err := m.Copysets(ctx)
	if err != nil {
		return nil, err
	}
	byVolume := map[backend.VolumeID]*newer{}
	unknown := map[backend.ChunkID]backend.OwnedChunk{}
	for _, c := range copysets {
		found, err := m.chunks.List(ctx, c.ID, r.After, r.UpTo)
		if err != nil {
			return nil, fmt.Errorf("find what is newer on %v: %w", c.ID, err)
		}
		for _, one := range found {
			unknown[one.ID] = one
		}
	}
	if err := m.EachChunk(ctx, func(c backend.ChunkRef) { delete(unknown, c.ID) }); err != nil {
		return nil, err
	}
	for _, one := range unknown {
		if byVolume[one.Volume] == nil {
			byVolume[one.Volume] = &newer{volume: one.Volume}
		}
		byVolume[one.Volume].chunks = append(byVolume[one.Volume].chunks, one.ChunkRef)
	}
	var all []newer
	for _, id := range slices.Sorted(maps.Keys(byVolume)) {
		n := byVolume[id]
		n.known, err = txn.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return store.GetVolume(tx, id) })
		if err != nil && !errors.Is(err, backend.ErrNotFound) {
			return nil, err
		}
		all = append(all, *n)
	}
	return all, nil
}

// ResumeWithin is how long after an MDS has begun AcceptRestore waits for gateways to resume their opens.
const ResumeWithin = 15 * time.Second

// AcceptRestore frees what is newer than the restored metadata, corrects obsolete records, and has volumes
// purged again. It may be repeated. ErrBusy: see checkFlattened.
func (m *MDS) AcceptRestore(ctx context.Context) error {
	r, err := txn.Read(ctx, m.db, store.GetRestored)
	if err != nil || r == nil {
		return err
	}
	all, err := m.findNewer(ctx, r)
	if err != nil {
		return err
	}
	if wait := time.Until(m.resumeBy); wait > 0 && len(all) > 0 { // gateways may have these chunks in use
		if !await.Sleep(ctx, wait) {
			return ctx.Err()
		}
		return m.AcceptRestore(ctx)
	}
	obsolete, err := m.findObsolete(ctx, all)
	if err = cmp.Or(err, checkFlattened(obsolete, all), checkMoved(obsolete)); err != nil {
		return err
	}
	if err := m.db.Update(ctx, endAdoption); err != nil {
		return err
	}
	for _, n := range all {
		if err := m.endResumption(ctx, n.volume); err != nil && !errors.Is(err, backend.ErrNotFound) {
			return err
		}
	}
	// Some of them may have got back their segments until then.
	if all, err = m.findNewer(ctx, r); err != nil {
		return err
	}
	for _, n := range all {
		epoch := backend.Epoch(0) // of a volume that is gone
		if n.known != nil {
			epoch = n.known.Epoch
		}
		if err := m.chunks.DeleteBefore(ctx, n.volume, epoch, n.chunks); err != nil {
			return fmt.Errorf("free what is newer of %v: %w", n.volume, err)
		}
		m.log.Info("freed chunks that are newer than the restored metadata", "volume", uint64(n.volume), "chunks", len(n.chunks))
	}
	if err := m.settleObsolete(ctx, obsolete); err != nil {
		return err
	}
	if err := m.recycleAnew(ctx); err != nil {
		return err
	}
	if err := m.abandonNewer(ctx); err != nil {
		return err
	}
	err = m.db.Update(ctx, func(tx store.Txn) error {
		for _, n := range all {
			if n.known == nil {
				continue
			}
			v, err := store.GetVolume(tx, n.volume)
			if err != nil {
				return err
			}
			v.Partial = false
			if err := store.PutVolume(tx, v); err != nil {
				return err
			}
		}
		return store.PutRestored(tx, nil)
	})
	if err != nil {
		return err
	}
	m.WakePurger()
	m.wakeReaper()
	return nil
}

// endResumption closes a volume that nobody has resumed: who had it open before the restore may have
// written chunks that are going to be freed.
func (m *MDS) endResumption(ctx context.Context, id backend.VolumeID) error {
	err := m.db.Update(ctx, func(tx store.Txn) error {
		v, err := store.GetVolume(tx, id)
		if err != nil || !v.Restored {
			return err
		}
		v.Epoch = max(v.Epoch, v.Floor) + 1
		v.Floor, v.Restored, v.Lease = 0, false, nil
		return store.PutVolume(tx, v)
	})
	if err != nil {
		return fmt.Errorf("close %v, which nobody has resumed: %w", id, err)
	}
	return nil
}
