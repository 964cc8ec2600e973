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

// A host is outdated if another writer has changed the volume since the host last used it, so its caches may be wrong.
// The owner of a unit must refuse such a host. It asks its gateway for a permit when a lane is added or the unit
// arrives. It asks again before the lane's first write, and the gateway then lists the host as a writer. A logout takes
// the host off that list.

// accessLevel is what a lane may do. A higher level includes the lower ones.
type accessLevel uint32

const (
	toRead accessLevel = 1 << iota
	toWrite
)

// permit is the gateway's last decision on what a lane may do. It is immutable, and valid only under its routing.
type permit struct {
	routing *routing
	granted accessLevel
	// denial is why the level that was asked for was not granted, or nil if it was.
	denial error
}

// needs returns the access level that a planned call needs, or 0 if it needs no permit.
func (c *Call) needs() accessLevel {
	switch p := c.lane.path; {
	case !c.isIO || p.reads || p.opts.ReadOnly:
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

// seekPermit requests a new permit for a call that lacks one. It returns the denial if the gateway has refused the level
// since the call began to wait. It returns nil if the call must be held.
func (c *Call) seekPermit() error {
	l, needed := c.lane, c.needs()
	p := l.permit.Load()
	if c.stalePermit == nil {
		c.stalePermit = p
	}
	if p != c.stalePermit && p.routing == c.routing && p.granted < needed && p.denial != nil {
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

// lacksPermit reports whether the lane needs a permit under w and has none yet.
func (l *Lane) lacksPermit(w *routing) bool {
	return w.State == Owning && !l.path.reads && !l.path.opts.ReadOnly && l.permit.Load().routing != w
}

// enter asks the gateway for a new permit in the background, if the lane has none for w or a call needs a higher level.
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

// unitKey identifies a volume under one unit number of one target.
type unitKey struct {
	volume backend.VolumeID
	unit   string
}

// maxSessionUnits is more than the number of units that a target can have. When Session.lanes reaches this size, the
// closed lanes are dropped from it.
const maxSessionUnits = 4096

// noteLane records a lane for Logout. The lane inherits entered from the session's previous lane to the same unit.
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

// Logout closes the lanes of a session that the host has ended deliberately. It takes the host off the list of writers
// of every unit that the session has ever had, so the host counts as a new client at its next login. The host stays
// listed for a unit to which it has another session.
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

// logout closes the lane, and unlists its host unless that has another lane. If possible, the owner makes that decision,
// because only the owner knows the host's sessions at all gateways.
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
	if !p.node.currentPath(p).order.has(l.host) {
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

// currentPath returns the path that is now registered for the volume of p, which may have been closed. If there is none, it
// returns p.
func (n *Node) currentPath(p *Path) *Path {
	n.mu.Lock()
	defer n.mu.Unlock()
	return cmp.Or(n.paths[p.opts.ID], p)
}
