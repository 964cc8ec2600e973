// Package silence finds the backup places that do not answer.
//
// A place hangs when a call to it has made no progress for Patience. It stays hung between the attempts of whoever
// waits for it, until it answers or nobody waits any more. All methods may be called concurrently, and do no IO.
package silence

import (
	"cmp"
	"context"
	"sync"
	"time"
)

// Patience is how long a call may make no progress before its place counts as hung.
const Patience = 20 * time.Second

// ID identifies a place.
type ID struct{ Endpoint, URL string }

// Places has the places that somebody waits for. Its zero value is ready for use.
type Places struct {
	mu  sync.Mutex // guards all, and every place and call in it
	all map[ID]*place
}

type place struct {
	// target is the name of the place, "" if no user has given one.
	target string
	users  int
	calls  map[*Call]struct{}
	// unanswered is since when calls have ended without an answer, zero once the place has answered.
	unanswered time.Time
}

// hungSince returns the zero time for a place that does not hang.
func (p *place) hungSince() time.Time {
	since := p.unanswered
	for c := range p.calls {
		since = earlier(since, c.progress)
	}
	if since.IsZero() || time.Since(since) < Patience {
		return time.Time{}
	}
	return since
}

// earlier ignores an a that is zero.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}

// Hold keeps what is known of a place until release is called, once. target is its name, or "".
func (ps *Places) Hold(id ID, target string) (release func()) {
	_, release = ps.hold(id, target, nil)
	return release
}

func (ps *Places) hold(id ID, target string, c *Call) (_ *place, release func()) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.all[id]
	if p == nil {
		if ps.all == nil {
			ps.all = map[ID]*place{}
		}
		p = &place{calls: map[*Call]struct{}{}}
		ps.all[id] = p
	}
	p.users++
	p.target = cmp.Or(target, p.target)
	if c != nil {
		p.calls[c] = struct{}{}
	}
	return p, func() {
		ps.mu.Lock()
		defer ps.mu.Unlock()
		if c != nil && time.Since(c.progress) >= Patience {
			p.unanswered = earlier(p.unanswered, c.progress)
		}
		delete(p.calls, c)
		if p.users--; p.users == 0 {
			delete(ps.all, id)
		}
	}
}

// Hangs reports whether a place is hung.
func (ps *Places) Hangs(id ID) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.all[id]
	return p != nil && !p.hungSince().IsZero()
}

// Hung is a place that does not answer.
type Hung struct {
	ID
	// Target is the name of the place, "" if it has none.
	Target string
	Since  time.Time
}

// Hung lists the places that are hung, in any order.
func (ps *Places) Hung() (all []Hung) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for id, p := range ps.all {
		if since := p.hungSince(); !since.IsZero() {
			all = append(all, Hung{id, p.target, since})
		}
	}
	return all
}

// Call is one call to a place. The methods of a nil Call do nothing.
type Call struct {
	places   *Places
	place    *place
	progress time.Time // when it last made any
}

type callKey struct{}

// Begin starts to watch a call, which CallOf finds in the returned context. end must be called once.
func (ps *Places) Begin(ctx context.Context, id ID, target string) (_ context.Context, end func()) {
	c := &Call{places: ps, progress: time.Now()}
	c.place, end = ps.hold(id, target, c)
	return context.WithValue(ctx, callKey{}, c), end
}

// CallOf returns the call of a context, nil if nobody watches it.
func CallOf(ctx context.Context) *Call {
	c, _ := ctx.Value(callKey{}).(*Call)
	return c
}

func (c *Call) update(change func()) {
	if c != nil {
		c.places.mu.Lock()
		defer c.places.mu.Unlock()
		change()
	}
}

// Answered notes that the place has answered, be it with a refusal or with a part of its answer.
func (c *Call) Answered() {
	c.update(func() { c.progress, c.place.unanswered = time.Now(), time.Time{} })
}

// Sent notes that data has gone out. That is progress, but it does not end a hang, because the kernel takes the first
// bytes of every new attempt even if the place reads none.
func (c *Call) Sent() {
	c.update(func() {
		if time.Since(c.progress) < Patience {
			c.progress = time.Now()
		}
	})
}

// Unanswered notes that the call gives up before Patience is over, because an earlier call still hangs.
func (c *Call) Unanswered() {
	c.update(func() { c.place.unanswered = earlier(c.place.unanswered, c.progress) })
}
