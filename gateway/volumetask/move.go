package volumetask

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/volume"
)

// A move needs no checkpoint, because the metadata say which segments are outside the volume's pool. To undo it, the
// volume gets its former pool back, and the same work runs again.

const kindMove = "move"

type moveArgs struct {
	Volume backend.VolumeID `json:"volume"`
	// From is the name of the former pool, "" if there was nothing to move.
	From string `json:"from,omitempty"`
}

// Moved is the result of a move.
type Moved struct {
	Volume string `json:"volume"`
	Pool   string `json:"pool"`
}

// StartMove is gateway.BeginMove, and has a task do the rest.
func (s *Service) StartMove(ctx context.Context, name, pool string) (task.Task, error) {
	v, err := s.gateway.Volume(ctx, name)
	if err != nil {
		return task.Task{}, err
	}
	spec := task.Spec{Kind: kindMove, Subject: v.Name + " to pool " + backend.PoolName(pool), Volume: v.Name, Resource: "pool of " + v.ID.String()}
	if err := s.runner.CheckFree(ctx, spec.Resource); err != nil {
		return task.Task{}, err
	}
	if v, err = s.gateway.BeginMove(ctx, v, pool); err != nil {
		return task.Task{}, err
	}
	spec.Args = moveArgs{v.ID, v.MovingFrom}
	started, err := s.runner.Start(ctx, spec)
	if err != nil {
		err = fmt.Errorf("the volume can be used, but no task moves its data: repeat the command: %w", err)
	}
	return started, err
}

func (s *Service) move(ctx context.Context, run *task.Run) (any, error) {
	var args moveArgs
	if err := run.Load(&args, nil); err != nil {
		return nil, err
	}
	return s.gather(ctx, run, args.Volume)
}

func (s *Service) undoMove(ctx context.Context, run *task.Run) error {
	var args moveArgs
	if err := run.Load(&args, nil); err != nil || args.From == "" {
		return err
	}
	_, err := s.gateway.Traits().Pools.BeginMove(ctx, args.Volume, args.From, 0)
	if err == nil {
		_, err = s.gather(ctx, run, args.Volume)
	}
	if err != nil {
		return fmt.Errorf("the data is not back in pool %s; `curve-nbd volume move` takes it to either pool: %w", args.From, err)
	}
	return nil
}

// gather brings all segments of a volume into its pool. The task goes to the gateway that has the volume open.
//
// Restored metadata take both the segments and the pool of a volume from its open. So an export learns of the move
// before the first segment changes, and of its end before the task is done, rather than with its next renewal.
func (s *Service) gather(ctx context.Context, run *task.Run, id backend.VolumeID) (Moved, error) {
	pools := s.gateway.Traits().Pools
	v, err := s.gateway.VolumeByID(ctx, id)
	var misplaced []backend.SegmentIndex
	if err == nil {
		misplaced, err = pools.Misplaced(ctx, id, v.Pool)
	}
	if err == nil {
		err = s.gateway.RenewNow(ctx, v.Name)
	}
	if err == nil {
		err = s.gateway.Borrow(ctx, v, func(loan *gateway.Loan) error { return moveSegments(ctx, run, loan, v, misplaced) })
	}
	if err == nil {
		err = pools.EndMove(ctx, id)
	}
	if err == nil {
		err = s.gateway.RenewNow(ctx, v.Name)
	}
	if elsewhere, is := errors.AsType[*gateway.ElsewhereError](err); is {
		err = cmp.Or(run.HandOver(ctx, elsewhere.Owner), err)
	} else if errors.Is(err, backend.ErrConflict) {
		err = task.Again(err)
	}
	return Moved{v.Name, backend.PoolName(v.Pool)}, againIfPassing(err)
}

// moveSegments reports its progress as the offset in the volume up to which all has moved.
func moveSegments(ctx context.Context, run *task.Run, loan *gateway.Loan, of backend.VolumeInfo, segments []backend.SegmentIndex) error {
	for _, index := range segments {
		off := int64(index) * of.Geometry.SegmentSize
		err := loan.Do(ctx, func(v *volume.Volume) error {
			return v.MoveSegment(ctx, index, func(done, _ int64) { run.Progress(min(off+done, of.Size), of.Size) })
		})
		if err != nil {
			return err
		}
	}
	return nil
}
