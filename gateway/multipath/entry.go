package multipath

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
)

// The owner of a unit keeps outdated hosts out. It asks its gateway about each lane when the lane or the unit arrives, and
// again before the lane's first write, which lists the host as a writer. A logout takes the host off that list.

// accessLevel is what a lane may do. Each includes the ones before it.
type accessLevel uint32

const (
	toRead accessLevel = 1 << iota
	toWrite
)

// permit is the gateway's last answer about a lane. It holds for one way.
type permit struct {
	routing *routing
	granted accessLevel
	// denial is why a further right was not granted, or nil if none was asked for.
	denial error
}

// needs returns the right that a planned call needs, or 0.
func (c *Call) needs() accessLevel {
	switch p := c.lane.path; {
	case !c.counted || p.reads || p.opts.ReadOnly:
		return 0
	case c.span.Off < c.span.End:
		return toWrite
	}
	return toRead
}

func (c *Call) isPermitted() bool {
	needed, p := c.needs(), c.lane.permit.Load()
	return needed == 0 || p.routing == c.routing && p.granted >= needed
}

// seekPermit is for a call that is not permitted. It returns an error once the gateway has denied that since the call's
// arrival. Otherwise the call must wait.
func (c *Call) seekPermit() error {
	l, needed := c.lane, c.needs()
	p := l.permit.Load()
	if c.lacked == nil {
		c.lacked = p
	}
	if p != c.lacked && p.routing == c.routing && p.granted < needed && p.denial != nil {
		return p.denial
	}
	if accessLevel(l.sought.Or(uint32(needed)))&needed == 0 {
		l.path.reroute()
	}
	return nil
}

func (l *Lane) applicant() attach.Applicant {
	return attach.Applicant{Writer: attach.Writer{Name: l.host, Host: true}, Unit: l.unit, Multipath: l.path.node.Shared}
}

// lacksPermit says that the gateway has yet to be asked about the lane.
func (l *Lane) lacksPermit(w *routing) bool {
	return w.State == Owning && !l.path.reads && !l.path.opts.ReadOnly && l.permit.Load().routing != w
}

// enter renews the permit in the background, if that is due.
func (l *Lane) enter(w *routing, background *sync.WaitGroup) {
	sought, h := accessLevel(l.sought.Load()), l.path.Handle()
	if w.State != Owning || h == nil || sought == 0 && !l.lacksPermit(w) || l.entering.Swap(true) {
		return
	}
	background.Go(func() {
		p := l.path
		next := &permit{routing: w, granted: toRead}
		next.denial = attach.Retry(l.life, w.over, func() error {
			ctx, cancel := context.WithTimeout(l.life, attemptTimeout)
			defer cancel()
			return h.Attachment().Enter(ctx, l.applicant(), sought >= toWrite)
		}, func(err error) bool { return p.routing.Load() == w && (attach.Unanswered(err) || h.IsLost()) })
		switch {
		case errors.Is(next.denial, attach.ErrOutdated), next.denial != nil && sought < toWrite:
			next.granted = 0
		case next.denial == nil && sought >= toWrite:
			next.granted = toWrite
		}
		if next.denial == nil {
			l.entered.Store(true)
		}
		l.permit.Store(next)
		l.sought.And(^uint32(sought))
		l.entering.Store(false)
		p.reroute()
		p.changed.Wake()
	})
}

// unitKey is a volume under a number of a target.
type unitKey struct {
	volume backend.VolumeID
	unit   string
}

// maxSessionUnits is more than a target has. A session that has had so many forgets those that are gone.
const maxSessionUnits = 4096

func (s *Session) noteLane(l *Lane) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lanes == nil {
		s.lanes = map[unitKey]*Lane{}
	}
	if len(s.lanes) >= maxSessionUnits {
		maps.DeleteFunc(s.lanes, func(_ unitKey, old *Lane) bool { return old.closed.Load() })
	}
	at := unitKey{l.path.opts.ID, l.unit}
	if earlier := s.lanes[at]; earlier != nil {
		l.entered.Store(earlier.entered.Load())
	}
	s.lanes[at] = l
}

// Logout closes the lanes of a session that the host has ended of its own accord. The host then counts as a new client of
// each unit that the session has ever had, unless it has another session with it.
func (s *Session) Logout() {
	s.mu.Lock()
	lanes := slices.Collect(maps.Values(s.lanes))
	s.lanes = nil
	s.mu.Unlock()
	lanes = slices.DeleteFunc(lanes, func(l *Lane) bool { return l.path.reads || l.path.opts.ReadOnly })
	if len(lanes) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), lanes[0].path.node.times().Renew)
	defer cancel()
	inParallel(len(lanes), describedAtOnce, func(i int) { lanes[i].logout(ctx) })
}

// logout leaves the decision to the owner if it can, because only that knows the host's sessions at all gateways.
func (l *Lane) logout(ctx context.Context) {
	l.closed.Store(true)
	r := l.remote.Swap(nil)
	l.Close()
	if r != nil {
		_, err := ask[bool](ctx, r.routing.link, logoutLane, r.id)
		if err == nil {
			return
		}
		r.detach()
	}
	p := l.path
	if !p.node.present(p).order.has(l.host) {
		p.node.Gateway.Unlist(ctx, p.opts.Volume, p.opts.ID, l.applicant(), l.entered.Load())
	}
}

// logout serves logoutLane.
func (v *peerConn) logout(ctx context.Context, id uint32) (bool, error) {
	l := v.lane(id)
	if l == nil {
		return false, errNotServed
	}
	l.logout(ctx)
	return true, nil
}

// present returns the path that has taken the place of one which may be closed.
func (n *Node) present(p *Path) *Path {
	n.mu.Lock()
	defer n.mu.Unlock()
	return cmp.Or(n.paths[p.opts.ID], p)
}
