package curvebs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/curvepb"
)

const (
	// abandonedAfter is how long an open may go without Renew before it no longer counts as in use.
	abandonedAfter = 10 * time.Second
	// gapPatience is how long a chunkserver may fail to confirm the epoch before that is a trouble.
	gapPatience = 3 * time.Second
)

// session is an open of a volume.
type session struct {
	cluster *Cluster
	file    *file
	owner   string
	client  client
	// opened is the epoch of the lease. The fence has the present one.
	opened backend.Epoch
	// previous is the epoch before the open, or 0 if a repeated call may have raised it twice.
	previous backend.Epoch
	fence    *fence
	lease    writeLease
	// unrenewed is why the MDS refuses renewals, if it does.
	unrenewed refusal
	closed    atomic.Bool
	// unowned is the last epoch of the MDS at which a sharer has found no owner.
	unowned atomic.Uint64
	// listing has an element while the open is being put into the volume's list.
	listing chan struct{}

	mu      sync.Mutex // guards all below
	renewed time.Time
	// others are the other clients in the volume's list, and othersSince when the first was seen.
	others      []client
	othersSince time.Time
}

func newSession(c *Cluster, f *file, owner string, epoch uint64, leaseTime time.Duration, unfenced bool) *session {
	s := &session{cluster: c, file: f, owner: owner, client: c.clientFor(owner), opened: backend.Epoch(epoch), renewed: time.Now()}
	s.listing = make(chan struct{}, 1)
	s.lease.duration = leaseTime
	s.fence = &fence{id: f.id, name: f.name(), off: unfenced, increase: s.increase, life: c.life, epoch: epoch,
		gates: make(map[*server]*gate)}
	s.fence.ctx, s.fence.cancel = context.WithCancelCause(c.life.ctx)
	return s
}

// sessionOf returns the open of a volume with an epoch. ErrStaleEpoch.
func (c *Cluster) sessionOf(id backend.VolumeID, epoch backend.Epoch) (*session, error) {
	if f, err := c.files.get(id); err == nil {
		if s := f.session.Load(); s != nil && s.opened == epoch && !s.closed.Load() {
			return s, context.Cause(s.fence.ctx)
		}
	}
	return nil, fmt.Errorf("%w: %v is not open here with epoch %d", backend.ErrStaleEpoch, id, epoch)
}

// live says whether the open has the volume, and is in use. s may be nil.
func (s *session) live() bool {
	if s == nil || s.closed.Load() || s.fence.ctx.Err() != nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.renewed) < abandonedAfter
}

// list puts the open into the volume's list, unless it is closed.
func (s *session) list(ctx context.Context) (*curvepb.File, error) {
	select {
	case s.listing <- struct{}{}:
		defer func() { <-s.listing }()
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", backend.ErrUnreachable, context.Cause(ctx))
	}
	if s.closed.Load() {
		return nil, fmt.Errorf("%w: it is closed", backend.ErrStaleEpoch)
	}
	return s.cluster.list(ctx, s.file, s.client)
}

// close returns once no call of list is in flight. The MDS could serve it after the call that leaves the list, and
// the volume would then be busy for 50 s.
func (s *session) close() {
	s.closed.Store(true)
	s.fence.retire()
	select {
	case s.listing <- struct{}{}:
		<-s.listing
	case <-time.After(unlistTimeout):
	}
}

// refresh keeps the open in the volume's list, and returns the volume. ErrStaleEpoch.
func (s *session) refresh(ctx context.Context) (*curvepb.File, error) {
	present, asked := s.fence.present(), time.Now()
	described, err := s.list(ctx)
	s.unrenewed.note(err)
	switch {
	case statusOf(err) == curvepb.NotFound, err == nil && described.GetId() != uint64(s.file.id):
		return nil, s.fence.lose("it was removed or renamed")
	case err != nil:
		return nil, fmt.Errorf("volume %q: %w", s.file.name(), err)
	case described.GetEpoch() > present && !s.fence.off:
		if err := s.fence.refused(ctx, described.GetEpoch()-1); err != nil {
			return nil, err
		}
	case s.cluster.opts.Shared:
		if err := s.yieldToOwner(ctx, described.GetEpoch()); err != nil {
			return nil, err
		}
	}
	s.cluster.files.note(*s.file.path.Load(), described)
	if err := checkWritable(described); err != nil {
		return nil, s.fence.lose(err.Error())
	}
	s.lease.extend(described.GetSn(), asked)
	return described, nil
}

// renew is refresh, and looks for other clients.
func (s *session) renew(ctx context.Context) (*curvepb.File, error) {
	s.mu.Lock()
	s.renewed = time.Now()
	s.mu.Unlock()
	described, err := s.refresh(ctx)
	if err != nil {
		return nil, err
	}
	listed, err := s.cluster.clientsOf(ctx, s.file)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.others) == 0 {
		s.othersSince = time.Now()
	}
	s.others = s.cluster.rivals(listed, s.owner)
	return described, nil
}

// OnRaise implements attach.Raiser, so that a gateway can tell the epochs of its own opens from those of other writers.
func (m *meta) OnRaise(tell func(id backend.VolumeID, opened, now backend.Epoch)) {
	m.raised.Store(&tell)
}

// increase raises the epoch of an open volume. The MDS does not compare it with ours, so an open that has lost
// the volume would take it back. That is why the epoch is checked before and after.
//
// Once an answer is lost, increase does not return before it knows the outcome: the rest of the session would
// take the new epoch for another client's.
func (s *session) increase(ctx context.Context, from uint64) (uint64, []*server, error) {
	if s.fence.off { // only time can make a late write unlikely
		return from + 1, nil, sleep(ctx, takeOverMargin)
	}
	for unanswered := uint64(0); ; {
		var answer curvepb.FileResponse
		before, err := s.cluster.lookUpAgain(ctx, s.file)
		if s.closed.Load() && unanswered == 0 {
			return 0, nil, backend.ErrClosed
		}
		if err == nil {
			err = s.checkOurs(ctx, before, from, unanswered)
		}
		if err == nil {
			err = s.cluster.mds.callOnce(ctx, curvepb.IncreaseEpoch, &curvepb.FileRequest{Path: s.file.path.Load()}, &answer)
			if err == nil {
				err = s.checkOurs(ctx, answer.GetFile(), from+1, unanswered)
			}
			if err != nil && (answer.File != nil || errors.Is(err, errUnanswered) || statusOf(err) == curvepb.StorageError) {
				unanswered++
			}
		}
		switch {
		case err == nil:
			epoch := answer.File.GetEpoch()
			s.cluster.log.Info("raised the epoch, to keep out a write that a chunkserver has not answered", "volume", s.file.name(), "epoch", epoch)
			if tell := s.cluster.raised.Load(); tell != nil {
				(*tell)(s.file.id, s.opened, backend.Epoch(epoch))
			}
			return epoch, s.cluster.topology.note(answer.Chunkservers), nil
		case errors.Is(err, backend.ErrNotFound):
			return 0, nil, s.fence.lose("it was removed or renamed")
		case unanswered == 0 || sleep(ctx, mdsPause) != nil:
			return 0, nil, awaited(err)
		}
	}
}

// checkOurs returns nil if this open has made the epoch of the MDS. It expects an epoch, plus at most one for each
// call whose answer was lost. Another client that had raised the epoch would be in the list. ErrStaleEpoch.
func (s *session) checkOurs(ctx context.Context, described *curvepb.File, expected, unanswered uint64) error {
	switch epoch := described.GetEpoch(); {
	case described.GetId() != uint64(s.file.id):
		return s.fence.lose("it was removed or renamed")
	case epoch == expected:
		return nil
	case epoch > expected && epoch <= expected+unanswered:
		if listed, err := s.cluster.completeClientsOf(ctx, s.file); err != nil || len(without(listed, s.client)) == 0 {
			return err
		}
	}
	return s.fence.lose("another client has raised its epoch")
}

// awaited makes the IO of an open volume wait instead of fail if the MDS denies a call. The volume was opened as
// the same user, so a clock has gone wrong.
func awaited(err error) error {
	if errors.Is(err, backend.ErrDenied) {
		return fmt.Errorf("%w: %v", backend.ErrUnreachable, err)
	}
	return err
}
