package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/mds/cluster"
	"github.com/opencurve/curve-nbd/backend/mds/internal/txn"
	"github.com/opencurve/curve-nbd/backend/mds/store"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// mover keeps the metadata of volumes that move to another pool, while a gateway copies their data. backend.Pools
// describes the gateway's calls.
type mover struct {
	db       store.Store
	cluster  *cluster.Cluster
	segments segmentTable
	chunks   ChunkKeeper
	fences   chunkFences // nil if volumes cannot move
	// timeout bounds the wait for copysets, so that the caller hears which one is missing before its own timeout.
	timeout time.Duration
}

// segmentTable lists the segments of volumes, and allocates chunks for them.
type segmentTable interface {
	eachPage(ctx context.Context, id backend.VolumeID, fn func([]backend.Segment) error) error
	newChunks(tx store.Txn, v *store.Volume, index backend.SegmentIndex) ([]backend.ChunkRef, error)
}

// newMover returns a mover that refuses all moves if c is nil, or if chunks cannot fence.
func newMover(db store.Store, c *cluster.Cluster, segments segmentTable, chunks ChunkKeeper, scale timing.Scale) *mover {
	m := &mover{timeout: scale.Volume().Cut, db: db, cluster: c, segments: segments, chunks: chunks}
	if c != nil {
		m.fences, _ = chunks.(chunkFences)
	}
	return m
}

// maxMisplaced keeps the list of misplaced segments well below the size limit of a message.
const maxMisplaced = 1_000_000

func (m *mover) misplaced(ctx context.Context, id backend.VolumeID, pool string) (found []backend.SegmentIndex, err error) {
	if m.fences == nil {
		return nil, errNoMoves
	}
	err = m.segments.eachPage(ctx, id, func(page []backend.Segment) error {
		for _, s := range page {
			if !m.cluster.IsIn(pool, s.Chunks) && len(found) < maxMisplaced {
				found = append(found, s.Index)
			}
		}
		return nil
	})
	return found, err
}

var errNoMoves = fmt.Errorf("%w: this MDS has no chunkservers between which to move data", backend.ErrNotSupported)

// changeMoving runs a transaction on a volume whose chunks a move may replace. It waits until the metadata are known to be
// the newest: in an old copy, chunks that seem to be spare may hold the only data.
func (m *mover) changeMoving(ctx context.Context, id backend.VolumeID, change func(store.Txn, *store.Volume) error) error {
	if m.fences == nil {
		return errNoMoves
	}
	if err := m.cluster.AwaitWitnesses(ctx); err != nil {
		return err
	}
	return m.db.Update(ctx, func(tx store.Txn) error {
		if restored, err := store.GetRestored(tx); err != nil || restored != nil {
			return cmp.Or(err, fmt.Errorf("%w: the metadata were restored, and moves wait for `curve-nbd mds accept-restore`", backend.ErrBusy))
		}
		v, err := store.GetVolume(tx, id)
		if err != nil {
			return err
		}
		return change(tx, v)
	})
}

func (m *mover) beginMove(ctx context.Context, id backend.VolumeID, pool string, bytes int64) (info backend.VolumeInfo, err error) {
	err = m.changeMoving(ctx, id, func(tx store.Txn, v *store.Volume) error {
		if err := cmp.Or(checkMovable(tx, v), m.cluster.CheckRoom(pool, bytes)); err != nil {
			return err
		}
		if v.MovingFrom == "" || v.Pool != pool {
			v.MovingFrom, v.Pool = backend.PoolName(v.Pool), pool
		}
		info = v.Info()
		return store.PutVolume(tx, v)
	})
	return info, err
}

// checkMovable refuses a volume whose chunks hold more than its present content, or less.
func checkMovable(tx store.Txn, v *store.Volume) error {
	snapshots, err := store.SnapshotsOf(tx, v.ID)
	var names []string
	for _, s := range snapshots {
		if !s.Removed && !s.Hidden {
			names = append(names, s.Info(v).Name)
		}
	}
	switch info := v.Info(); {
	case err != nil:
		return err
	case v.State != backend.VolumeActive:
		return fmt.Errorf("%w: the volume was removed", backend.ErrNotFound)
	case len(names) > 0:
		return fmt.Errorf("%w: snapshots cannot move, and it has %.1000s: remove them with `volume snapshot rm`, or make a copy with `volume clone --full --pool POOL`",
			backend.ErrBusy, strings.Join(names, ", "))
	case v.Clones > 0:
		return fmt.Errorf("%w: clones read from it (%d, with those in the recycle bin): flatten or purge them first", backend.ErrBusy, v.Clones)
	case info.Source == backend.FromBackup:
		return fmt.Errorf("%w: it still reads from %s: wait until that is copied; see `task list`", backend.ErrBusy, info.SourceName)
	case info.Source != 0:
		return fmt.Errorf("%w: it is a clone of %s: run `volume flatten %s` first", backend.ErrBusy, info.SourceName, v.Name)
	}
	return nil
}

func (m *mover) prepareSegment(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, index backend.SegmentIndex) (backend.Segment, error) {
	to := backend.Segment{Index: index}
	owned := func(v *store.Volume) error { return checkEpoch(v, epoch) }
	if err := m.freeSpare(ctx, id, owned); err != nil {
		return to, err
	}
	err := m.changeMoving(ctx, id, func(tx store.Txn, v *store.Volume) error {
		old, err := store.GetSegment(tx, store.SegmentID{Volume: id, Index: index})
		if err = cmp.Or(err, owned(v), checkNoSpare(tx, id)); err != nil {
			return err
		}
		if old == nil || v.MovingFrom == "" || m.cluster.IsIn(v.Pool, old) {
			return fmt.Errorf("%w: segment %d needs no move", backend.ErrExists, index)
		}
		// The removal of a snapshot is sent only to the copysets that the volume has at that time.
		if has, err := store.HasSnapshots(tx, id); err != nil || has {
			return cmp.Or(err, fmt.Errorf("%w: the chunkservers have not dropped its removed snapshots yet", backend.ErrBusy))
		}
		if to.Chunks, err = m.segments.newChunks(tx, v, index); err != nil {
			return err
		}
		return store.PutSpare(tx, id, store.Spare{Segment: to, State: store.SpareFilling})
	})
	return to, err
}

func (m *mover) switchSegment(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, to backend.Segment) error {
	if m.fences == nil {
		return errNoMoves
	}
	if err := m.cluster.AwaitWitnesses(ctx); err != nil {
		return err
	}
	at := store.SegmentID{Volume: id, Index: to.Index}
	forgotten, err := m.wasSwitchedBeforeRestore(ctx, at)
	if err != nil {
		return err
	}
	err = m.db.Update(ctx, func(tx store.Txn) error {
		v, err := getOpenVolume(tx, id, backend.ErrUnreachable)
		if err != nil {
			return err
		}
		old, err := store.GetSegment(tx, at)
		spare, spareErr := store.GetSpare(tx, id)
		switch err = cmp.Or(err, spareErr, checkEpoch(v, epoch)); {
		case err != nil || slices.Equal(old, to.Chunks):
			return err
		case isFilling(spare, to):
			return replaceSegment(tx, id, to)
		case forgotten:
			return keepMovedSegment(tx, v, to)
		}
		return fmt.Errorf("%w: the copy of segment %d was given up", backend.ErrConflict, to.Index)
	})
	if err == nil {
		err = m.fenceReplaced(ctx, id)
	}
	return err
}

// replaceSegment gives a segment new chunks, and keeps the old ones as the volume's spare.
func replaceSegment(tx store.Txn, id backend.VolumeID, to backend.Segment) error {
	at := store.SegmentID{Volume: id, Index: to.Index}
	old, err := store.GetSegment(tx, at)
	if err != nil {
		return err
	}
	replaced := store.Spare{Segment: backend.Segment{Index: to.Index, Chunks: old}, State: store.SpareReplaced}
	return errors.Join(store.PutSegment(tx, at, to.Chunks), store.PutSpare(tx, id, replaced))
}

func (m *mover) endMove(ctx context.Context, id backend.VolumeID) error {
	before, err := txn.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return store.GetVolume(tx, id) })
	if err != nil || before.MovingFrom == "" {
		return err
	}
	if err := m.freeSpare(ctx, id, anyVolume); err != nil {
		return err
	}
	left, err := m.misplaced(ctx, id, before.Pool)
	if err != nil {
		return err
	}
	return m.changeMoving(ctx, id, func(tx store.Txn, v *store.Volume) error {
		if len(left) > 0 || v.Pool != before.Pool {
			return fmt.Errorf("%w: some segments are not in pool %s yet", backend.ErrConflict, backend.PoolName(v.Pool))
		} else if err := checkNoSpare(tx, id); err != nil {
			return err
		}
		v.MovingFrom = ""
		return store.PutVolume(tx, v)
	})
}
