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

	"github.com/opencurve/curve-nbd/backend/problem"
	"github.com/opencurve/curve-nbd/internal/onset"
)

// Patience is how long a call may make no progress before its place counts as hung.
var Patience = onset.WaitLimit(problem.BackupPlaceHung)

// ID identifies a place.
type ID struct{ Endpoint, URL string }

// Places has the places that somebody waits for. Its zero value is ready for use.
type Places struct {
	// silent has the calls under way, and since when calls have ended without an answer.
	silent onset.Board[ID, struct{}]

	mu  sync.Mutex // guards all
	all map[ID]place
}

type place struct {
	// target is the name of the place, "" if no user has given one.
	target string
	users  int
}

// Hold keeps what is known of a place until release is called, once. target is its name, or "".
func (ps *Places) Hold(id ID, target string) (release func()) {
	ps.addUsers(id, target, 1)
	return func() { ps.addUsers(id, "", -1) }
}

func (ps *Places) addUsers(id ID, target string, n int) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.all == nil {
		ps.all = map[ID]place{}
	}
	if ps.all[id] = (place{cmp.Or(target, ps.all[id].target), ps.all[id].users + n}); ps.all[id].users == 0 {
		delete(ps.all, id)
		ps.silent.OK(id)
	}
}

// Hangs reports whether a place is hung.
func (ps *Places) Hangs(id ID) bool {
	_, hangs := ps.silent.Get(id)
	return hangs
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
	for id, f := range ps.silent.All() {
		all = append(all, Hung{id, ps.all[id].target, f.Since})
	}
	return all
}

// Call is one call to a place. The methods of a nil Call do nothing.
type Call struct {
	places *Places
	id     ID
	wait   *onset.Wait[ID, struct{}]
}

type callKey struct{}

// Begin starts to watch a call, which CallOf finds in the returned context. end must be called once.
func (ps *Places) Begin(ctx context.Context, id ID, target string) (_ context.Context, end func()) {
	release := ps.Hold(id, target)
	c := &Call{ps, id, ps.silent.Waiting(problem.BackupPlaceHung, id, struct{}{})}
	return context.WithValue(ctx, callKey{}, c), func() {
		if time.Since(c.wait.Since()) >= Patience {
			c.Unanswered()
		}
		c.wait.End()
		release()
	}
}

// CallOf returns the call of a context, nil if nobody watches it.
func CallOf(ctx context.Context) *Call {
	c, _ := ctx.Value(callKey{}).(*Call)
	return c
}

// Answered notes that the place has answered, be it with a refusal or with a part of its answer.
func (c *Call) Answered() {
	if c != nil {
		c.wait.Progress()
		c.places.silent.OK(c.id)
	}
}

// Sent notes that data has gone out. That is progress, but it does not end a hang, because the kernel takes the first
// bytes of every new attempt even if the place reads none.
func (c *Call) Sent() {
	if c != nil && time.Since(c.wait.Since()) < Patience {
		c.wait.Progress()
	}
}

// Unanswered notes that the call gives up before Patience is over, because an earlier call still hangs.
func (c *Call) Unanswered() {
	if c != nil {
		defer c.places.Hold(c.id, "")() // which forgets this again if nobody waits any more
		c.places.silent.FailSince(problem.BackupPlaceHung, c.id, struct{}{}, c.wait.Since())
	}
}
