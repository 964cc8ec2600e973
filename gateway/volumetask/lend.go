package volumetask

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	kindLend = "temporary-snapshot"
	// openWithin is how long a temporary snapshot waits for its reader to open it. After that it is removed.
	openWithin = 10 * time.Second
	// lendRoom is the free space that a lent snapshot of a large volume needs, so that the volume's writers can go on.
	lendRoom = 1 << 30
	// lendPoll is how often the task looks whether the snapshot is gone, or free.
	lendPoll = 500 * time.Millisecond
)

type lendArgs struct {
	Volume   backend.VolumeID `json:"volume"`
	Snapshot string           `json:"snapshot"`
}

// LendSnapshot makes a temporary snapshot of a volume. The reader should open it at once, and remove it when done. If
// the reader does not, a task removes it. The task is recorded first, so that no crash of the reader or of the gateway
// leaves the snapshot behind.
func (s *Service) LendSnapshot(ctx context.Context, volume string) (backend.VolumeInfo, error) {
	if err := s.gateway.CheckSnapshots("have snapshots that can be read"); err != nil {
		return backend.VolumeInfo{}, err
	}
	v, err := s.gateway.Volume(ctx, volume)
	if err != nil {
		return v, err
	}
	if s.gateway.Room() < min(v.Size, lendRoom) {
		return v, fmt.Errorf("%w: the disk is too full for a snapshot, beside which every write needs new space", backend.ErrNoSpace)
	}
	args := lendArgs{v.ID, pairing.NewName(pairing.KindLent, time.Now())}
	name := v.Name + "@" + args.Snapshot
	made := make(chan struct{})
	s.lending.Store(args.Snapshot, made)
	defer func() {
		close(made)
		time.AfterFunc(openWithin, func() { s.lending.Delete(args.Snapshot) })
	}()
	if _, err := s.runner.Start(ctx, task.Spec{Kind: kindLend, Subject: name, Resource: name, Args: args}); err != nil {
		return v, err
	}
	snapshots, err := s.gateway.CreateSnapshots(ctx, []string{name})
	if err != nil {
		return v, err
	}
	return snapshots[0], nil
}

// removeWhenUnused is the task of LendSnapshot. It ends when the snapshot is gone, and after openWithin removes it as soon as
// nobody has it open.
func (s *Service) removeWhenUnused(ctx context.Context, run *task.Run) (any, error) {
	var args lendArgs
	if err := run.Load(&args, nil); err != nil {
		return nil, err
	}
	// Only the gateway that makes the snapshot can tell one that is gone from one that is still to come.
	made, isLender := s.lending.Load(args.Snapshot)
	if isLender {
		waits.Nap(ctx, math.MaxInt64, made.(chan struct{}))
	}
	for began := time.Now(); waits.Sleep(ctx, lendPoll); {
		if time.Since(began) >= openWithin {
			if err := s.removeLent(ctx, args); !errors.Is(err, backend.ErrBusy) {
				return nil, againUnlessNil(err)
			}
		} else if _, err := s.findLent(ctx, args); isLender && errors.Is(err, backend.ErrNotFound) {
			return nil, nil
		}
	}
	return nil, ctx.Err()
}

// undoLend waits for the reader, since a cancelled task must not leave the snapshot behind either.
func (s *Service) undoLend(ctx context.Context, run *task.Run) error {
	var args lendArgs
	if err := run.Load(&args, nil); err != nil {
		return err
	}
	return againUnlessNil(s.removeLent(ctx, args))
}

func againUnlessNil(err error) error {
	if err == nil {
		return nil
	}
	return task.Again(err)
}

func (s *Service) findLent(ctx context.Context, args lendArgs) (backend.VolumeInfo, error) {
	v, err := s.gateway.VolumeByID(ctx, args.Volume)
	if err != nil {
		return v, err
	}
	return s.gateway.Volume(ctx, v.Name+"@"+args.Snapshot)
}

func (s *Service) removeLent(ctx context.Context, args lendArgs) error {
	snapshot, err := s.findLent(ctx, args)
	if err == nil {
		_, err = s.gateway.RemoveSnapshot(ctx, snapshot.Name)
	}
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	return err
}
