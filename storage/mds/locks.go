package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// A thief with a gateway's certificate must not be able to destroy a locked snapshot. So the MDS refuses whatever would
// remove the snapshot or replace its chunks, and the chunkservers ask it before a gateway touches those chunks in an
// unusual way (CheckClaim). A lock ends at an uptime, so no wrong clock can shorten it: see expiry.go.

// DefaultMaxLock is the longest lock, unless Options.MaxLock says otherwise.
const DefaultMaxLock = 30 * 24 * time.Hour

// LockSnapshot implements backend.Locks.
func (m *MDS) LockSnapshot(ctx context.Context, snapshot backend.VolumeID, d time.Duration) (info backend.VolumeInfo, err error) {
	if err := m.checkLockable(ctx, d); err != nil || snapshot == 0 {
		return info, err
	}
	defer m.WakePurger() // it stores the uptime while there are locks
	err = m.db.Update(ctx, func(tx store.Txn) error {
		v, s, err := store.GetSnapshot(tx, snapshot)
		if err == nil && (!s.Named() || v.State != backend.VolumeActive) {
			err = fmt.Errorf("%w: the snapshot was removed", backend.ErrNotFound)
		}
		if err = cmp.Or(err, checkAccepted(tx)); err != nil {
			return err
		}
		now := m.uptime.now()
		s.LockEnd = max(s.LockEnd, now+min(d, math.MaxInt64-now))
		v.LockEnd = max(v.LockEnd, s.LockEnd)
		info = m.describeSnapshot(v, s)
		if m.Cluster != nil {
			err = store.GuardChunks(tx)
		}
		return cmp.Or(err, store.NoteLock(tx, now, s.LockEnd), store.PutSnapshot(tx, s), keepInPool(tx, v, s, s.LockEnd))
	})
	return info, err
}

// checkLockable refuses a lock that is too long, or that a server of 0.5.0 would ignore.
func (m *MDS) checkLockable(ctx context.Context, d time.Duration) error {
	switch {
	case d <= 0:
		return fmt.Errorf("%w: a lock of %v: give a time above zero, such as 48h", backend.ErrInvalid, d)
	case d > m.maxLock:
		return fmt.Errorf("%w: a lock of %v: at most %v, which --max-lock of the MDS, or of a gateway without a cluster, sets", backend.ErrInvalid, d, max(m.maxLock, 0))
	case m.Cluster == nil:
		return nil
	case m.ClusterVersion() < version.Release6:
		return fmt.Errorf("%w: locks need every chunkserver to run 0.6.0, and to have reported since: see `cluster status`", backend.ErrNotSupported)
	}
	return m.checkGroupUpgraded(ctx, "lock")
}

// keepInPool forbids moves of a snapshot's volume, and of all its sources, until an uptime. In a move, a gateway writes
// the data of the snapshots anew, and nobody checks what it writes. keepInPool stores v.
func keepInPool(tx store.Txn, v *store.Volume, s *store.Snapshot, end time.Duration) error {
	if v.MovingFrom != "" && v.State != store.VolumePurging {
		return fmt.Errorf("%w: volume %q is moving to another pool: wait for that, or finish it with `volume move`", backend.ErrBusy, v.Name)
	}
	v.StayEnd = max(v.StayEnd, end)
	source := s.Info(v).Source
	if err := store.PutVolume(tx, v); err != nil || source == 0 {
		return err
	}
	v, s, err := readySnapshot(tx, source)
	if err != nil {
		return err
	}
	return keepInPool(tx, v, s, end)
}

// lockedUntil returns the time of day at which the uptime will reach end, or zero if it has.
func (m *MDS) lockedUntil(end time.Duration) time.Time {
	if left := end - m.uptime.now(); left > 0 {
		return m.now().Add(left).Round(time.Second).UTC()
	}
	return time.Time{}
}

// describe is Volume.Info with the lock.
func (m *MDS) describe(v *store.Volume) backend.VolumeInfo {
	info := v.Info()
	info.LockedUntil = m.lockedUntil(v.LockEnd)
	return info
}

// describeSnapshot is Snapshot.Info with the lock.
func (m *MDS) describeSnapshot(v *store.Volume, s *store.Snapshot) backend.VolumeInfo {
	info := s.Info(v)
	info.LockedUntil = m.lockedUntil(s.LockEnd)
	return info
}

// checkUnlocked refuses a change of a snapshot that is locked.
func (m *MDS) checkUnlocked(s *store.Snapshot) error {
	return backend.CheckUnlocked("the snapshot", m.lockedUntil(s.LockEnd))
}

// checkMayLeave refuses a move of a volume whose data a locked snapshot needs.
func (m *MDS) checkMayLeave(v *store.Volume) error {
	if err := backend.CheckUnlocked("a snapshot of it, or of one of its clones,", m.lockedUntil(v.StayEnd)); err != nil {
		return fmt.Errorf("%w, or use `volume clone --full --pool POOL`", err)
	}
	return nil
}

// checkResumedSegments keeps a gateway from replacing the segments of a locked snapshot after a restore of the metadata.
// The lock may have ended since the backup, and the volume may have moved, but then its old chunks are fenced.
func (m *MDS) checkResumedSegments(ctx context.Context, r backend.Resumption) error {
	var replaced []backend.ChunkRef
	err := m.db.View(ctx, func(tx store.Txn) error {
		v, err := store.GetVolume(tx, r.Volume)
		if err != nil || m.checkMayLeave(v) == nil {
			return err
		}
		for _, s := range r.Segments {
			old, err := store.GetSegment(tx, store.SegmentID{Volume: v.ID, Index: s.Index})
			if err != nil {
				return err
			} else if old != nil && len(s.Chunks) > 0 && s.Chunks[0].ID > old[0].ID {
				replaced = append(replaced, old[0])
			}
		}
		return nil
	})
	if errors.Is(err, backend.ErrNotFound) || err == nil && len(replaced) == 0 {
		return nil
	}
	fenced, failed := m.mover.findFenced(ctx, replaced)
	if err = cmp.Or(err, failed); err == nil && len(fenced) < len(replaced) {
		err = fmt.Errorf("%w: %v has a locked snapshot, and its segments have not moved", backend.ErrDenied, r.Volume)
	}
	return err
}

// checkClaim serves backend.ClaimChecker.
func checkClaim(tx store.Txn, c backend.ChunkClaim) error {
	guarded, err := store.GuardedChunkIDs.Last(tx)
	if err != nil || uint64(c.ID) > guarded { // restored metadata may not know a newer chunk
		return err
	}
	copies, err := store.CopiesOf(tx, c.Volume, math.MaxInt)
	found := slices.ContainsFunc(copies, func(one store.Copy) bool { return slices.Contains(one.Chunks, c.ChunkRef) })
	if err == nil && !found && !c.OfCopy {
		err = store.ScanSegments(tx, store.SegmentID{Volume: c.Volume}, func(at store.SegmentID, chunks []backend.ChunkRef) (bool, error) {
			found = at.Volume == c.Volume && slices.Contains(chunks, c.ChunkRef)
			return at.Volume == c.Volume && !found, nil
		})
	}
	if err == nil && !found {
		err = fmt.Errorf("%w: the MDS has not given %v on %v to %v for this", backend.ErrDenied, c.ID, c.Copyset, c.Volume)
	}
	return err
}

// lockService implements pb's service Locks.
type lockService struct {
	pb.UnimplementedLocksServer
	mds *MDS
}

func (s *lockService) LockSnapshot(ctx context.Context, r *pb.LockSnapshotRequest) (*pb.Volume, error) {
	return reply(pb.VolumeOf)(s.mds.LockSnapshot(ctx, backend.VolumeID(r.GetSnapshot()), time.Duration(r.GetLockNs())))
}

func (s *lockService) CheckClaim(ctx context.Context, r *pb.CheckClaimRequest) (*pb.CheckClaimReply, error) {
	c := backend.ChunkClaim{OfCopy: r.GetOfCopy()}
	c.Volume, c.ID, c.Copyset, c.Size = backend.VolumeID(r.GetVolume()), backend.ChunkID(r.GetChunk()), backend.CopysetID(r.GetCopyset()), r.GetChunkSize()
	return &pb.CheckClaimReply{}, s.mds.db.View(ctx, func(tx store.Txn) error { return checkClaim(tx, c) })
}
