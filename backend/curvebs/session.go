package curvebs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

const (
	// abandonedAfter is how long an open may go without Renew before it no longer counts as in use.
	abandonedAfter = 10 * time.Second
	// gapTimeout is how long a chunkserver may fail to confirm the epoch before Troubles reports it.
	gapTimeout = 3 * time.Second
)

// session is an open of a volume.
type session struct {
	cluster *Cluster
	file    *file
	owner   string
	client  client
	// opened is the epoch that the MDS had after the open. It identifies the open to package volume and is constant.
	// The fence has the present epoch.
	opened backend.Epoch
	// previous is the epoch before the open, or 0 if a repeated call may have raised it twice.
	previous backend.Epoch
	fence    *fence
	lease    writeLease
	// unrenewed records why the MDS refuses renewals, while it does.
	unrenewed refusal
	closed    atomic.Bool
	// unowned is the last epoch of the MDS at which a sharer has found no owner.
	unowned atomic.Uint64
	// listing is a lock that is held while a call puts the open into the volume's client list.
	listing chan struct{}
	// firstEpoch says that the volume had no epoch before the open.
	firstEpoch bool
	// serving says that the open has succeeded.
	serving atomic.Bool
	// writerReturns says that a writer will return after the close, so Curve's client stays locked out.
	writerReturns atomic.Bool
	// checking is set while checkLockout asks the chunkservers.
	checking atomic.Bool

	mu      sync.Mutex // guards all below
	renewed time.Time
	// others are the other clients in the volume's list.
	others []client
	// othersSince is when others was last empty.
	othersSince time.Time
	// outdated are the others that had opened the volume before the epoch was last raised.
	outdated []client
	// held says that writes wait because one of the others cannot be fenced.
	held bool
}

func newSession(c *Cluster, f *file, owner string, epoch uint64, leaseTime time.Duration, unfenced bool) *session {
	s := &session{cluster: c, file: f, owner: owner, client: c.clientFor(owner), opened: backend.Epoch(epoch), renewed: time.Now()}
	s.listing = make(chan struct{}, 1)
	s.lease.duration = leaseTime
	s.fence = &fence{id: f.id, name: f.name(), off: unfenced, increase: s.increase, life: c.life, gates: make(map[*server]*gate)}
	s.fence.atMDS.Store(epoch)
	s.fence.ctx, s.fence.cancel = context.WithCancelCause(c.life.ctx)
	return s
}

// sessionOf returns the open of a volume that has an epoch, or ErrStaleEpoch. If the open has lost the volume but is
// not closed yet, it returns both.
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

// close marks the open as closed, and waits up to unlistTimeout for a call of list that is in flight. The MDS could
// otherwise serve that call after the one that leaves the list, and the volume would be busy for 50 s.
func (s *session) close() {
	s.closed.Store(true)
	s.fence.retire(!s.writerReturns.Load())
	select {
	case s.listing <- struct{}{}:
		<-s.listing
	case <-time.After(unlistTimeout):
	}
}

// refresh keeps the open in the volume's client list, extends its write lease, and returns the volume. It returns
// ErrStaleEpoch if the volume is lost.
func (s *session) refresh(ctx context.Context) (*curvepb.File, error) {
	present, asked := s.fence.atMDS.Load(), time.Now()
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

// renew calls refresh, and then checks the client list for other clients.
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
	s.checkLockout(listed)
	return described, nil
}

// OnRaise implements attach.Raiser, so that a gateway can tell the epochs of its own opens from those of other writers.
func (m *meta) OnRaise(tell func(id backend.VolumeID, opened, now backend.Epoch)) {
	m.raised.Store(&tell)
}

// increase gives an open volume a new epoch, and outdates the other clients that are listed.
func (s *session) increase(ctx context.Context, from uint64) error {
	if s.fence.off { // only time can make a late write unlikely
		err := sleep(ctx, takeOverMargin)
		s.fence.setEpoch(from+1, nil)
		return err
	}
	listed, err := s.cluster.clientsOf(ctx, s.file)
	if err != nil {
		return deniedAsUnreachable(err)
	}
	if s.noteOthers(listed) && s.fence.exposed.Load() {
		return s.fence.lose("Curve's own client has it open, and may have written to it through a chunkserver that has restarted")
	}
	before := s.fence.atMDS.Load()
	servers, err := s.increaseOnce(ctx, before)
	if err == nil {
		_, err = s.increaseOnce(ctx, s.fence.atMDS.Load())
	}
	epoch := s.fence.atMDS.Load()
	if err == nil {
		s.mu.Lock()
		s.outdated = listed
		s.mu.Unlock()
		s.fence.exposed.Store(false)
		s.lockOut(servers)
		s.cluster.log.Info("raised the epoch, to keep out a late write or Curve's own client", "volume", s.file.name(), "epoch", epoch)
	} else {
		s.fence.setEpoch(s.fence.present(), servers) // a volume that was closed meanwhile is unlocked with the new epoch
	}
	if tell := s.cluster.raised.Load(); tell != nil && epoch > before {
		(*tell)(s.file.id, s.opened, backend.Epoch(epoch))
	}
	if epoch > before && !s.closed.Load() {
		s.cluster.tryEditNotes(ctx, s.file, func(n *notes) { n.Locked = max(n.Locked, epoch) })
	}
	return err
}

// lockOut tells the chunkservers the epoch below that of the MDS.
func (s *session) lockOut(servers []*server) {
	epoch := s.fence.atMDS.Load() - 1
	s.fence.setEpoch(epoch, servers)
	s.cluster.life.start(func() { s.checkRaise(epoch) })
}

// increaseOnce raises the epoch at the MDS, and returns all chunkservers. The MDS has no compare-and-swap for this, so
// an open that has lost the volume would take it back. That is why the epoch is checked before and after the call. If
// two gateways raise it at the same moment, both lose the volume.
//
// Once an answer is lost, increaseOnce does not return before it knows the outcome: the rest of the session would
// take the new epoch for another client's.
func (s *session) increaseOnce(ctx context.Context, from uint64) ([]*server, error) {
	for unanswered := uint64(0); ; {
		var answer curvepb.FileResponse
		before, err := s.cluster.lookUpAgain(ctx, s.file)
		if s.closed.Load() && unanswered == 0 {
			return nil, backend.ErrClosed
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
			s.fence.atMDS.Store(answer.File.GetEpoch())
			return s.cluster.topology.note(answer.Chunkservers), nil
		case errors.Is(err, backend.ErrNotFound):
			return nil, s.fence.lose("it was removed or renamed")
		case unanswered == 0 || sleep(ctx, mdsPause) != nil:
			return nil, deniedAsUnreachable(err)
		}
	}
}

// checkOurs returns nil if this open has set the epoch that the MDS has, and otherwise ErrStaleEpoch. That epoch must
// be expected, plus at most one for each call whose answer was lost. A higher epoch than expected counts as ours only
// if no other gateway is listed, because one that had raised it would be.
func (s *session) checkOurs(ctx context.Context, described *curvepb.File, expected, unanswered uint64) error {
	switch epoch := described.GetEpoch(); {
	case described.GetId() != uint64(s.file.id):
		return s.fence.lose("it was removed or renamed")
	case epoch == expected:
		return nil
	case epoch > expected && epoch <= expected+unanswered:
		if listed, err := s.cluster.completeClientsOf(ctx, s.file); err != nil || !slices.ContainsFunc(without(listed, s.client), client.isGateway) {
			return err
		}
	}
	return s.fence.lose("another client has raised its epoch")
}

// deniedAsUnreachable turns ErrDenied from the MDS into ErrUnreachable, so that the IO of an open volume waits instead of failing.
// The same user has opened the volume, so the likely cause is a wrong clock.
func deniedAsUnreachable(err error) error {
	if errors.Is(err, backend.ErrDenied) {
		return fmt.Errorf("%w: %v", backend.ErrUnreachable, err)
	}
	return err
}
