package curvebs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// Curve's own client takes the epoch of the MDS when it opens a volume, and a chunkserver accepts only the epoch that it
// was told. So an open locks that client out: it raises the epoch twice, and tells the chunkservers the first value.
// The close tells them the second. This file has the ways round the lockout, and what is done about each.

// listingDelay is how long after its open Curve's client is in the volume's list: a quarter of its lease, and some time
// for the call.
const listingDelay = defaultLeaseTime/4 + 100*time.Millisecond

// noteOthers takes note of the other clients in the volume's list. It returns whether one of Curve's may have an epoch
// that a chunkserver accepts, now or after a restart.
func (s *session) noteOthers(listed []client) (mayHaveEpoch bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.others) == 0 {
		s.othersSince = time.Now()
	}
	s.others = s.cluster.rivals(listed, s.owner)
	s.outdated = slices.DeleteFunc(s.outdated, func(c client) bool { return !slices.Contains(s.others, c) })
	if held := s.firstEpoch && slices.ContainsFunc(s.others, client.isCurves); held != s.held {
		s.held = held
		s.lease.hold(held)
	}
	return !s.fence.off && slices.ContainsFunc(s.others, func(c client) bool { return c.isCurves() && !slices.Contains(s.outdated, c) })
}

// checkLockout is called at each renewal. A chunkserver that restarts gets the epoch of the MDS, which Curve's client may
// have too. So that client is outdated as soon as a chunkserver does not answer.
func (s *session) checkLockout(listed []client) {
	s.fence.tellReconnected()
	if !s.noteOthers(listed) || !s.checking.CompareAndSwap(false, true) {
		return
	}
	s.cluster.life.start(func() {
		defer s.checking.Store(false)
		epoch := s.fence.present()
		if anyServer(s.fence.ctx, s.fence.servers(), func(ctx context.Context, at *server) bool {
			_, _, err := s.fence.tell(ctx, at)
			return err != nil
		}) {
			_ = s.fence.raiseAbove(epoch) // the next renewal tries again
		}
	})
}

// checkRaise follows each pair of raises. A client that has opened the volume between the two has the epoch of the writes.
func (s *session) checkRaise(epoch uint64) {
	for pause := listingDelay; sleep(s.fence.ctx, pause) == nil && !s.closed.Load(); pause = mdsPause {
		listed, err := s.cluster.clientsOf(s.fence.ctx, s.file)
		if err == nil && (!s.noteOthers(listed) || s.fence.raiseAbove(epoch) == nil) {
			return
		}
	}
}

// anyServer says whether a test holds for one of some chunkservers. Each has askTimeout.
func anyServer(ctx context.Context, servers []*server, test func(context.Context, *server) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var found atomic.Bool
	var calls errgroup.Group
	for _, s := range servers {
		calls.Go(func() error {
			found.CompareAndSwap(false, test(ctx, s))
			return nil
		})
	}
	_ = calls.Wait() // no call fails
	return found.Load()
}

// accepts says whether a chunkserver takes writes of a volume with an epoch. It changes nothing: a chunkserver checks the
// epoch first, and then finds that the offset is invalid.
func (s *server) accepts(ctx context.Context, id backend.VolumeID, epoch uint64) (bool, error) {
	r := request(curvepb.OpWrite, nil, backend.ChunkRef{}, 1, 0)
	r.FileId, r.Epoch = new(uint64(id)), &epoch
	var answer curvepb.ChunkResponse
	if _, err := s.do(ctx, &brpc.Call{Method: curvepb.WriteChunk, Request: r, Response: &answer}); err != nil {
		return false, err
	}
	if status := answer.GetStatus(); status != curvepb.Invalid && status != curvepb.WrongEpoch {
		return false, chunkError(s, status)
	}
	return answer.GetStatus() == curvepb.Invalid, nil
}

// lockoutHasLapsed says whether a chunkserver has come to accept Curve's client since an open that was never closed.
func (c *Cluster) lockoutHasLapsed(ctx context.Context, f *file, epoch uint64, servers []*server) bool {
	if epoch == 0 || c.notesOf(f.id).Locked != epoch {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, tellTimeout)
	defer cancel()
	return anyServer(ctx, servers, func(ctx context.Context, s *server) bool {
		accepts, _ := s.accepts(ctx, f.id, epoch)
		return accepts
	})
}

// Unlock implements backend.Unlocker. It raises the epoch, so that a gateway that is only cut off cannot go on.
func (m *meta) Unlock(ctx context.Context, name string) (bool, error) {
	f, described, err := m.lookUpName(ctx, name)
	if err != nil || described.GetEpoch() == 0 {
		return false, err
	}
	unlock, err := f.lock(ctx)
	if err != nil {
		return false, err
	}
	defer unlock()
	if f.session.Load().live() {
		return false, nil
	}
	dead, err := m.unlistDead(ctx, f)
	if err != nil {
		return false, err
	}
	m.tryReadRecords(ctx)
	if locked, err := m.isLocked(ctx, f, described); err != nil || !locked && !dead {
		return false, err
	}
	return true, m.outdateOwners(ctx, f, m.opts.Owner)
}

// unlistDead takes the owning gateway out of a volume's list, and says whether there was one. ErrBusy if it comes back.
func (m *meta) unlistDead(ctx context.Context, f *file) (found bool, _ error) {
	owners := func() ([]client, error) {
		listed, err := m.completeClientsOf(ctx, f)
		return slices.DeleteFunc(listed, func(c client) bool { return !c.owns() }), err
	}
	listed, err := owners()
	for _, c := range listed {
		err = errors.Join(err, m.unlist(ctx, f, c))
	}
	if err != nil || len(listed) == 0 {
		return false, err
	}
	if err := sleep(ctx, defaultLeaseTime/2); err != nil {
		return false, err
	}
	listed, err = owners()
	if len(listed) > 0 {
		err = fmt.Errorf("%w: the gateway that is %s runs, and has volume %q open: disconnect or unmap it there", backend.ErrBusy, describe(listed), f.name())
	}
	return err == nil, err
}

// isLocked says whether a chunkserver refuses the epoch that Curve's client would get.
func (m *meta) isLocked(ctx context.Context, f *file, described *curvepb.File) (bool, error) {
	if m.notesOf(f.id).Locked == described.GetEpoch() {
		return true, nil
	}
	if _, err := m.askSegments(ctx, f, 0, segmentCount(f, described), 1, false); err != nil { // which names chunkservers
		return false, err
	}
	return anyServer(ctx, m.topology.all(), func(ctx context.Context, s *server) bool {
		accepts, err := s.accepts(ctx, f.id, described.GetEpoch())
		return err == nil && !accepts
	}), nil
}
