package curvebs

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/curvepb"
)

// defaultLeaseTime is Curve's default for both the lease of its MDS and what its snapshot server assumes of it.
const defaultLeaseTime = 5 * time.Second

// writeLease keeps writes out of Curve's snapshots.
//
// A snapshot raises the volume's sequence number (sn) at the MDS, and a write with the old number still becomes a
// part of the snapshot. Curve's snapshot server waits for twice the lease time, and then assumes that all clients
// have the new number. So a write may use a number only for one lease time after the MDS was asked for it. The second
// lease time is left for the write to arrive.
type writeLease struct {
	duration time.Duration

	mu      sync.Mutex // guards all below
	sn      uint64
	expires time.Time
	// renewal is closed when the call that writes wait for has ended. It is nil while there is none.
	renewal chan struct{}
}

// extend records the number that the MDS has given to a request which was made at asked.
func (l *writeLease) extend(sn uint64, asked time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sn = max(l.sn, sn)
	if expires := asked.Add(l.duration); expires.After(l.expires) {
		l.expires = expires
	}
}

// current returns the newest number that is known, and whether a write may use it now.
func (l *writeLease) current() (sn uint64, valid bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sn, time.Now().Before(l.expires)
}

// renewing starts renew unless it runs already, and returns a channel that is closed when it has returned.
func (l *writeLease) renewing(life *lifetime, renew func()) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.renewal == nil {
		l.renewal = make(chan struct{})
		life.start(func() {
			renew()
			l.mu.Lock()
			defer l.mu.Unlock()
			close(l.renewal)
			l.renewal = nil
		})
	}
	return l.renewal
}

// awaitLease returns after one attempt to renew the write lease, which all waiting writes share. If the MDS does not
// answer, it asks peers whether the volume was taken over, so that the writes do not wait in vain. ErrStaleEpoch.
func (s *session) awaitLease(ctx context.Context, peers []*server) error {
	attempted := s.lease.renewing(s.cluster.life, func() {
		ctx, cancel := context.WithTimeout(s.fence.ctx, mdsTryTimeout+askTimeout)
		defer cancel()
		if _, err := s.refresh(ctx); err != nil {
			ctx, cancel := context.WithTimeout(s.fence.ctx, askTimeout)
			defer cancel()
			_ = s.fence.prove(ctx, peers) // a loss ends the fence's context
			_ = sleep(s.fence.ctx, mdsPause)
		}
	})
	select {
	case <-attempted:
	case <-s.fence.ctx.Done():
	case <-ctx.Done():
		return fmt.Errorf("%w: the MDS of CurveBS has not renewed the lease of volume %q", backend.ErrUnreachable, s.file.name())
	}
	return context.Cause(s.fence.ctx)
}

// refreshSN is called when a chunk has seen a higher sequence number than sent.
func (s *session) refreshSN(ctx context.Context, sent uint64) error {
	if sn, _ := s.lease.current(); sn > sent {
		return nil
	}
	if described, err := s.refresh(ctx); err != nil || described.GetSn() > sent {
		return awaited(err)
	}
	return fmt.Errorf("%w: a chunk of volume %q has a newer snapshot than the MDS knows", backend.ErrIO, s.file.name())
}

// leaseTime asks the MDS for its lease time. It returns no more than the default, since the snapshot server has a
// setting of its own, which a client cannot see.
func (c *Cluster) leaseTime(ctx context.Context, f *file) (time.Duration, error) {
	var answer curvepb.OpenResponse // OpenFile changes nothing
	err := c.mds.call(ctx, curvepb.OpenFile, &curvepb.OpenRequest{Path: f.path.Load(), Version: new(clientVersion)}, &answer)
	stated := time.Duration(answer.GetLease().GetMicroseconds()) * time.Microsecond
	return min(cmp.Or(stated, defaultLeaseTime), defaultLeaseTime), err
}
