package pki

import (
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/timing"
)

// A connection that fails because of a certificate costs both sides a handshake, and with TLS 1.3 it even looks like a
// success to the client at first. The layers above would redial at once, so a machine that is locked out would keep the
// others busy. Links therefore remember such a failure, and return it without dialling for a growing time.

const (
	// freeRefusals is the number of failures in a row from which there is a pause. A new certificate takes a moment to
	// become known everywhere.
	freeRefusals = 3
)

var refusalPause = timing.Backoff{First: 250 * time.Millisecond, Last: 8 * time.Second}

// destination is the role and address that a link dials.
type destination struct {
	role    Role
	address string
}

// streak is a row of failed connections to a destination, all with the same certificates.
type streak struct {
	with  *material
	count int
	at    time.Time
	err   error
}

func (r streak) pause() time.Duration {
	if r.count < freeRefusals {
		return 0
	}
	return refusalPause.At(r.count - freeRefusals)
}

// refusals has the last streak of each destination. It is safe for concurrent use, and its zero value is empty.
type refusals struct {
	mu   sync.Mutex
	last map[destination]streak
}

// recent returns the error of the last connection, if it is too early for another one with these certificates.
func (all *refusals) recent(to destination, with *material) error {
	all.mu.Lock()
	defer all.mu.Unlock()
	if r := all.last[to]; r.with == with && time.Since(r.at) < r.pause() {
		return r.err
	}
	return nil
}

func (all *refusals) note(to destination, with *material, err error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	r := all.last[to]
	if r.with != with || time.Since(r.at) > 2*refusalPause.Last {
		r.count = 0
	}
	if all.last == nil {
		all.last = map[destination]streak{}
	}
	if r.count == 0 || time.Since(r.at) >= r.pause() { // connections that were under way together count once
		all.last[to] = streak{with, r.count + 1, time.Now(), err}
	}
}
