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

// Curve's client opens a volume without checking for an owner, so a gateway has to lock it out of writing. That client
// uses the epoch that the MDS has at its open, and a chunkserver accepts only the exact epoch that it was told. So an
// open raises the epoch twice, and tells the chunkservers the first value. The close tells them the second.
//
// This file handles the four ways round the lockout:
//
//   - A client that opened the volume before its first epoch sends none, and cannot be fenced. CreateVolume therefore
//     raises the epoch. In the first open of any other volume, writes wait while such a client is listed (noteOthers).
//   - A client opens the volume between the two raises, and gets the epoch of the writes. If a new client is listed
//     after listingDelay, the epoch is raised again (checkRaise).
//   - A chunkserver restarts, and fetches the epoch of the MDS. While Curve's client is listed, the owner polls all
//     chunkservers, and raises the epoch as soon as one does not answer (checkLockout). If the restart was faster, that
//     client may have written, and the owner stops (session.increase).
//   - A chunkserver restarts after the owner has crashed. The next open asks each chunkserver which epoch it accepts,
//     and outdates a returning writer if that is the epoch of the MDS (lockoutHasLapsed).

// listingDelay is how long Curve's client takes after its open to appear in the client list: a quarter of its lease,
// plus some time for the call.
const listingDelay = defaultLeaseTime/4 + 100*time.Millisecond

// noteOthers records the other clients in the volume's list, and holds writes while one of them cannot be fenced. It
// reports whether one of Curve's clients may have an epoch that a chunkserver accepts, now or after a restart.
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

// checkLockout is called at each renewal. A chunkserver that restarts gets the epoch of the MDS, which a listed client
// of Curve's may have too. So the epoch is raised as soon as any chunkserver does not answer.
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

// checkRaise runs after each pair of raises. A client that opened the volume between the two has the same epoch as this
// open's writes. So checkRaise waits until such a client would be listed, and raises the epoch again if there is one.
func (s *session) checkRaise(epoch uint64) {
	for pause := listingDelay; sleep(s.fence.ctx, pause) == nil && !s.closed.Load(); pause = mdsPause {
		listed, err := s.cluster.clientsOf(s.fence.ctx, s.file)
		if err == nil && (!s.noteOthers(listed) || s.fence.raiseAbove(epoch) == nil) {
			return
		}
	}
}

// anyServer runs a test on all given chunkservers in parallel, for at most askTimeout, and reports whether it holds for
// any.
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

// accepts reports whether a chunkserver takes writes to a volume with an epoch. It sends an empty write at an invalid
// offset, which changes nothing: a chunkserver checks the epoch first, and then rejects the offset.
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

// lockoutHasLapsed reports whether Curve's client may have written since an open that was never closed. That is
// possible if a chunkserver now accepts epoch, the one that the open left at the MDS.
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

// Unlock implements backend.Unlocker. It raises the epoch, which fences a gateway that is only cut off and not dead.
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

// unlistDead removes the owning gateway from a volume's client list, and reports whether there was one. It returns
// ErrBusy if the entry comes back, which shows that the gateway is running.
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
	if _, err := m.askSegments(ctx, f, 0, segmentCount(f, described), 1, false); err != nil { // this adds chunkservers to the topology
		return false, err
	}
	return anyServer(ctx, m.topology.all(), func(ctx context.Context, s *server) bool {
		accepts, err := s.accepts(ctx, f.id, described.GetEpoch())
		return err == nil && !accepts
	}), nil
}
