package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// mover keeps the metadata of volumes that move to another pool, while a gateway copies their data. backend.Pools and
// backend.MovePlanner describe the gateway's calls.
type mover struct {
	db       store.Store
	cluster  *cluster.Cluster
	segments segmentTable
	chunks   ChunkKeeper
	fences   chunkFences // nil if volumes cannot move
	// timeout bounds the wait for copysets, so that the caller learns which one is missing before its own timeout.
	timeout time.Duration
	// wasted wakes the sweeper.
	wasted chan struct{}
	// told has the last toldStep of each copyset.
	told sync.Map
	// lastFenced is the id of the first of the old chunks that the last switch has fenced.
	lastFenced atomic.Uint64
}

// segmentTable is what moves need of the MDS: the segments of volumes, new chunks, and snapshots.
type segmentTable interface {
	cutTransient(ctx context.Context, id backend.VolumeID) error
	wakeReaper()
	checkMayLeave(v *store.Volume) error
	eachPage(ctx context.Context, id backend.VolumeID, fn func([]backend.Segment) error) error
	newChunks(tx store.Txn, v *store.Volume, index backend.SegmentIndex) ([]backend.ChunkRef, error)
}

// newMover returns a mover that refuses all moves if c is nil, or if chunks cannot fence.
func newMover(db store.Store, c *cluster.Cluster, segments segmentTable, chunks ChunkKeeper, scale timing.Scale) *mover {
	m := &mover{timeout: scale.Volume().Cut, db: db, cluster: c, segments: segments, chunks: chunks, wasted: make(chan struct{}, 1)}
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
		if err := cmp.Or(m.checkMovable(tx, v), checkPoolAccepts(tx, v, pool), m.cluster.CheckRoom(pool, bytes)); err != nil {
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

// maxTransient is the most transient snapshots that a move has at a time.
const maxTransient = 4

func (m *mover) checkMovable(tx store.Txn, v *store.Volume) error {
	snapshots, err := store.SnapshotsOf(tx, v.ID)
	snapshots = slices.DeleteFunc(snapshots, func(s store.Snapshot) bool { return s.Removed })
	switch info := v.Info(); {
	case err != nil:
		return err
	case v.State != backend.VolumeActive:
		return fmt.Errorf("%w: the volume was removed", backend.ErrNotFound)
	case info.Source == backend.FromBackup:
		return fmt.Errorf("%w: it still reads from %s: wait until that is copied; see `task list`", backend.ErrBusy, info.SourceName)
	case v.MovingFrom == "" && len(snapshots) > backend.MaxSnapshots-maxTransient:
		return fmt.Errorf("%w: it has %d of at most %d snapshots, and a move needs %d more: remove some", backend.ErrBusy, len(snapshots), backend.MaxSnapshots, maxTransient)
	}
	return m.segments.checkMayLeave(v)
}

var (
	errNoMoveNeeded = fmt.Errorf("%w: the data is in the pool of its volume", backend.ErrExists)
)

// mostSegments bounds the segments of a transaction, so that all their chunks fit into one spare.
func mostSegments(v *store.Volume) int {
	return backend.MaxChunksPerSegment / int(v.Geometry.SegmentSize/v.Geometry.ChunkSize)
}

// batchOf returns how many segments switch together. Chunkservers of 0.5.0 need a raft entry to fence each chunk.
func (m *mover) batchOf(v *store.Volume) int {
	if m.cluster.ClusterVersion() < version.Release6 {
		return 1
	}
	return mostSegments(v)
}

// switchSegments switches each segment to its copy, if the copy still has the step's ticket. It then fences the old
// chunks. It returns the outcomes of the first segments.
func (m *mover) switchSegments(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, steps []backend.MoveStep) (switched []bool, err error) {
	if m.fences == nil {
		return nil, errNoMoves
	}
	if err := m.cluster.AwaitWitnesses(ctx); err != nil {
		return nil, err
	}
	forgotten, err := m.wasSwitchedBeforeRestore(ctx, store.SegmentID{Volume: id, Index: steps[0].To.Index})
	if err != nil {
		return nil, err
	}
	defer m.segments.wakeReaper()
	err = m.db.Update(ctx, func(tx store.Txn) error {
		v, err := getOpenVolume(tx, id, backend.ErrUnreachable)
		if err != nil {
			return err
		} else if err := checkEpoch(v, epoch); err != nil {
			return err
		}
		steps = steps[:min(len(steps), mostSegments(v))]
		if forgotten || checkAccepted(tx) != nil { // only the copysets know what has become of the other segments
			steps = steps[:1]
		}
		switched, err = m.useCopies(tx, v, steps, forgotten)
		return err
	})
	if err != nil {
		return nil, err
	} else if len(switched) == 1 && !switched[0] {
		return nil, fmt.Errorf("%w: the copy of segment %d lacks a snapshot, or was given up", backend.ErrConflict, steps[0].To.Index)
	}
	spare, err := m.spareOf(ctx, id)
	if err != nil || spare.State != store.SpareReplaced {
		return switched, err
	} else if err := m.fenceReplaced(ctx, id); err != nil {
		return nil, err
	}
	m.lastFenced.Store(uint64(spare.Chunks[0].ID))
	return switched, nil
}

// useCopies is the transaction of a switch. forgotten says that the only segment has switched before a restore.
func (m *mover) useCopies(tx store.Txn, v *store.Volume, steps []backend.MoveStep, forgotten bool) ([]bool, error) {
	var due []backend.Segment
	switched, err := each.Try(steps, func(step backend.MoveStep) (bool, error) {
		old, err := store.GetSegment(tx, store.SegmentID{Volume: v.ID, Index: step.To.Index})
		switch {
		case err != nil || slices.Equal(old, step.To.Chunks):
			return true, err
		case forgotten:
			return true, keepMovedSegment(tx, v, step.To)
		case len(due) > 0 && step.To.Index <= due[len(due)-1].Index:
			return false, fmt.Errorf("%w: the segments of a switch must ascend", backend.ErrInvalid)
		}
		usable, err := m.useCopy(tx, v, step.To, step.Ticket)
		if usable {
			due = append(due, step.To)
		}
		return usable, err
	})
	if err != nil || len(due) == 0 {
		return switched, err
	}
	return switched, replaceSegments(tx, v.ID, due...)
}

// replaceSegments gives segments new chunks, and keeps the old ones as the volume's spare until they are fenced.
func replaceSegments(tx store.Txn, id backend.VolumeID, segments ...backend.Segment) error {
	spare, err := store.GetSpare(tx, id)
	if err == nil && spare.State != store.NoSpare && !isFilling(spare, segments[0]) {
		err = store.PutWaste(tx, store.Waste{Volume: id, Chunks: spare.Chunks})
	}
	if err != nil {
		return err
	}
	spare = store.Spare{Segment: backend.Segment{Index: segments[0].Index}, State: store.SpareReplaced}
	for i, to := range segments {
		at := store.SegmentID{Volume: id, Index: to.Index}
		old, err := store.GetSegment(tx, at)
		if err != nil {
			return err
		}
		c, err := store.GetCopy(tx, at)
		if slices.Equal(c.Chunks, to.Chunks) {
			err = store.DeleteCopy(tx, c)
		}
		if err := errors.Join(err, store.KeepBirth(tx, at, old), store.PutSegment(tx, at, to.Chunks)); err != nil {
			return err
		}
		spare.Chunks = append(spare.Chunks, old...)
		if i > 0 {
			spare.Marks = append(spare.Marks, switchMark(old[0], to.Chunks[0]))
		}
	}
	return store.PutSpare(tx, id, spare)
}

func (m *mover) endMove(ctx context.Context, id backend.VolumeID) error {
	before, err := store.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return store.GetVolume(tx, id) })
	if err != nil || before.MovingFrom == "" {
		return err
	}
	left, err := m.misplaced(ctx, id, before.Pool)
	arrived := func(v *store.Volume) error {
		if len(left) > 0 || v.Pool != before.Pool {
			return fmt.Errorf("%w: some segments are not in pool %s yet", backend.ErrConflict, backend.PoolName(v.Pool))
		}
		return nil
	}
	if err == nil {
		err = m.changeMoving(ctx, id, func(_ store.Txn, v *store.Volume) error { return arrived(v) })
	}
	if err == nil {
		err = cmp.Or(m.discardCopies(ctx, id, arrived), m.clearSpare(ctx, id))
	}
	if err != nil {
		return err
	}
	defer m.segments.wakeReaper()
	err = m.changeMoving(ctx, id, func(tx store.Txn, v *store.Volume) error {
		v.MovingFrom = ""
		return cmp.Or(arrived(v), checkNoSpare(tx, id), dropTransients(tx, id), store.PutVolume(tx, v))
	})
	// Wait briefly, so that a small volume's space in a healthy pool is free when the move ends. The sweeper does the
	// rest.
	brief, cancel := context.WithTimeout(ctx, m.timeout/2)
	defer cancel()
	if err != nil || m.sweep(brief, id) != nil {
		waits.Wake(m.wasted)
	}
	return err
}
