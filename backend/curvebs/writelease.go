package curvebs

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/internal/waits"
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
	// renewal is closed when the present attempt to renew the lease has ended. It is nil while there is none.
	renewal chan struct{}
	// holds counts the reasons for which no write may begin.
	holds int
	// inFlight counts the writes in flight that carry sn, and older those that carry lower numbers.
	inFlight, older int
	changed         waits.Broadcast // wakes when holds or older has reached 0
}

// extend renews the lease with the sn from an answer of the MDS. The lease counts from asked, when the request was
// sent.
func (l *writeLease) extend(sn uint64, asked time.Time) {
	l.learn(sn)
	l.mu.Lock()
	defer l.mu.Unlock()
	if expires := asked.Add(l.duration); expires.After(l.expires) {
		l.expires = expires
	}
}

// learn makes all further writes use sn, unless a higher one is known.
func (l *writeLease) learn(sn uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if sn > l.sn {
		l.sn, l.older, l.inFlight = sn, l.older+l.inFlight, 0
	}
}

// current returns the newest number that is known.
func (l *writeLease) current() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sn
}

// begin returns the sn for a write, and whether the write may be sent now. If so, the caller must call end afterwards.
func (l *writeLease) begin() (sn uint64, valid bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.holds > 0 || time.Until(l.expires) <= 0 {
		return 0, false
	}
	l.inFlight++
	return l.sn, true
}

func (l *writeLease) end(sn uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if sn == l.sn {
		l.inFlight--
	} else {
		l.older--
		if l.older == 0 {
			l.changed.Wake()
		}
	}
}

// hold adds or removes one reason for which no write may begin.
func (l *writeLease) hold(held bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if held {
		l.holds++
	} else {
		l.holds--
		if l.holds == 0 {
			l.changed.Wake()
		}
	}
}

func (l *writeLease) isHeld() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.holds > 0
}

// awaitOlder returns when no write with an earlier number is in flight.
func (l *writeLease) awaitOlder(ctx context.Context) error {
	return l.changed.Until(ctx, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.older == 0
	})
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
// answer, it asks peers whether the volume was taken over, so that the writes of a lost volume fail instead of waiting.
// It returns ErrStaleEpoch in that case.
func (s *session) awaitLease(ctx context.Context, peers []*server) error {
	attempted := s.lease.renewing(s.cluster.life, func() {
		if s.lease.isHeld() {
			_ = s.lease.changed.Until(s.fence.ctx, func() bool { return !s.lease.isHeld() })
			return
		}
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
	if s.lease.current() > sent {
		return nil
	}
	if described, err := s.refresh(ctx); err != nil || described.GetSn() > sent {
		return deniedAsUnreachable(err)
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
