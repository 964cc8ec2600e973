package lazyimport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
)

const (
	kind = "lazy-import"
	// maxPause is the longest time between two attempts of a task.
	maxPause = 10 * time.Second
)

// Service starts and runs lazy imports. Methods may be called concurrently.
type Service struct {
	// Unpin, if set, removes a pin at the gateway that serves a unix socket.
	Unpin func(ctx context.Context, socket, name string) error

	gateway *gateway.Gateway
	sources *Sources
	tasks   *task.Runner
}

// New registers its kind of work with tasks, which must not serve yet.
func New(g *gateway.Gateway, sources *Sources, tasks *task.Runner) *Service {
	s := &Service{gateway: g, sources: sources, tasks: tasks}
	tasks.Register(kind, task.Kind{Run: s.run, Undo: s.endOutage, MaxPause: maxPause, Queue: func(json.RawMessage) string { return kind }})
	return s
}

type taskArgs struct {
	Volume backend.VolumeID `json:"volume"`
	URI    string           `json:"uri,omitempty"`
}

// replaceTask starts the task of a volume. It cancels an earlier one, which may be bound to another machine. That loses
// no work, as the progress is in the volume's record.
func (s *Service) replaceTask(ctx context.Context, v backend.VolumeInfo, o origin) (task.Task, error) {
	resource := "source of " + v.ID.String() // `backup abandon` refuses a volume while a task has this resource.
	earlier, err := s.tasks.ListWorkingOn(ctx, resource)
	if err != nil {
		return task.Task{}, err
	}
	for _, t := range earlier {
		if t.Resource == resource && !t.State.Ended() {
			// If the task does not end, Start refuses and names it.
			_, _ = s.tasks.Cancel(ctx, t.ID)
			_, _ = s.tasks.Wait(ctx, t.ID, 2*task.OwnerTimeout)
		}
	}
	return s.tasks.Start(ctx, task.Spec{Kind: kind, Subject: o.URI + " as " + v.Name, Resource: resource, Args: taskArgs{v.ID, o.URI}, Local: o.Host != ""})
}

func (s *Service) run(ctx context.Context, run *task.Run) (any, error) {
	var args taskArgs
	if err := run.Load(&args, nil); err != nil {
		return nil, err
	}
	_, err := volumetask.Flatten(ctx, s.gateway, run, args.Volume, func(to *gateway.Loan) error {
		v, err := s.gateway.VolumeByID(ctx, args.Volume)
		if err != nil {
			return err
		}
		from, release := s.sources.acquire(v)
		defer release()
		return filler{from, to.Do, run.Progress}.run(ctx)
	})
	switch {
	case err == nil:
		s.unpin(ctx, args.URI)
	case errors.Is(err, backend.ErrNotLeader), errors.Is(err, backend.ErrOutcomeUnknown):
		err = task.Again(err)
	case errors.Is(err, backend.ErrNoSpace):
		err = fmt.Errorf("%w: the volume still reads from its source: free some space, and repeat `volume import --lazy`", err)
	}
	return nil, err
}

// endOutage is all that a failed or cancelled task undoes. The volume stays, as clients may have written to it.
func (s *Service) endOutage(_ context.Context, run *task.Run) error {
	var args taskArgs
	err := run.Load(&args, nil)
	s.sources.outages.OK(args.Volume)
	return err
}
