package objects

// This file detects backup places that do not answer.
//
// A backup place is hung when a call to it has made no progress for silenceTimeout. It stays hung between the retries
// of its users, until it answers or has no users left. The fsync of a directory shows no progress, so a slow one counts
// as a hang while it lasts. All methods may be called concurrently, and do no IO.

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// silenceTimeout is how long a call may make no progress before its backup place counts as hung.
var silenceTimeout = onset.WaitLimit(problem.BackupPlaceHung)

// PlaceID identifies a backup place.
type PlaceID struct{ Endpoint, URL string }

// SilenceWatch tracks the backup places that are in use. Its zero value is ready for use.
type SilenceWatch struct {
	// silent has the calls under way, and since when calls have ended without an answer.
	silent onset.Board[PlaceID, struct{}]

	mu  sync.Mutex // guards all
	all map[PlaceID]watchedPlace
}

type watchedPlace struct {
	// target is the name of the place, "" if no user has given one.
	target string
	users  int
}

// Hold keeps the state of a backup place until release is called, which must happen once. target is its name, or "".
func (ps *SilenceWatch) Hold(id PlaceID, target string) (release func()) {
	ps.addUsers(id, target, 1)
	return func() { ps.addUsers(id, "", -1) }
}

func (ps *SilenceWatch) addUsers(id PlaceID, target string, n int) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.all == nil {
		ps.all = map[PlaceID]watchedPlace{}
	}
	ps.all[id] = (watchedPlace{cmp.Or(target, ps.all[id].target), ps.all[id].users + n})
	if ps.all[id].users == 0 {
		delete(ps.all, id)
		ps.silent.OK(id)
	}
}

// Hangs reports whether a backup place is hung.
func (ps *SilenceWatch) Hangs(id PlaceID) bool {
	_, hangs := ps.silent.Get(id)
	return hangs
}

// HungPlace is a backup place that does not answer.
type HungPlace struct {
	PlaceID
	// Target is the name of the place, "" if it has none.
	Target string
	Since  time.Time
}

// Hung lists the backup places that are hung, in any order.
func (ps *SilenceWatch) Hung() (all []HungPlace) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for id, f := range ps.silent.All() {
		all = append(all, HungPlace{id, ps.all[id].target, f.Since})
	}
	return all
}

// WatchedCall is one call to a backup place. The methods of a nil WatchedCall do nothing.
type WatchedCall struct {
	places *SilenceWatch
	id     PlaceID
	wait   *onset.Wait[PlaceID, struct{}]
}

type callKey struct{}

// Begin starts to watch a call, which WatchedCallOf finds in the returned context. end must be called once.
func (ps *SilenceWatch) Begin(ctx context.Context, id PlaceID, target string) (_ context.Context, end func()) {
	release := ps.Hold(id, target)
	c := &WatchedCall{ps, id, ps.silent.Waiting(problem.BackupPlaceHung, id, struct{}{})}
	return context.WithValue(ctx, callKey{}, c), func() {
		if time.Since(c.wait.Since()) >= silenceTimeout {
			c.unanswered()
		}
		c.wait.End()
		release()
	}
}

// WatchedCallOf returns the call of a context, nil if nobody watches it.
func WatchedCallOf(ctx context.Context) *WatchedCall {
	c, _ := ctx.Value(callKey{}).(*WatchedCall)
	return c
}

// Answered notes that the backup place has answered. A refusal or a partial answer counts too.
func (c *WatchedCall) Answered() {
	if c != nil {
		c.wait.Progress()
		c.places.silent.OK(c.id)
	}
}

// Sent notes that data has gone out. That is progress, but it does not end a hang, because the kernel takes the first
// bytes of every new attempt even if the server reads none.
func (c *WatchedCall) Sent() {
	if c != nil && time.Since(c.wait.Since()) < silenceTimeout {
		c.wait.Progress()
	}
}

// unanswered notes that the call gives up before silenceTimeout is over, because an earlier call still hangs.
func (c *WatchedCall) unanswered() {
	if c != nil {
		defer c.places.Hold(c.id, "")() // the release drops the entry again if there are no other users
		c.places.silent.FailSince(problem.BackupPlaceHung, c.id, struct{}{}, c.wait.Since())
	}
}
