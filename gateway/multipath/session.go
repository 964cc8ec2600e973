package multipath

import (
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A write in doubt is not late if its host still uses the session. Only an answer to a question that was put after the
// doubt shows that, since anything else may have been held back together with the write. The question is a ping. A host
// that answers no pings gets a status that it retries, and its repetition of the very same write is the answer.

const (
	// pingTimeout is how long a write waits for the answer to a ping.
	pingTimeout = time.Second
	// maxRefused bounds the writes whose repetition a session expects.
	maxRefused = 1024
)

// Session is a host's connection to this gateway, which the host gives up as a whole: an iSCSI session or an NVMe controller.
type Session struct {
	// Host is the name that the host has on all its paths.
	Host string
	// Ping asks the host for a sign of life without waiting. It returns false if it cannot. Call Pong at the answer.
	Ping func() bool
	// Cut ends the session.
	Cut func(reason string)

	mu sync.Mutex // guards all below
	// asked are the doubts that the ping under way settles, and later those that need another one.
	asked, later []*doubt
	// timeout is set while a ping is under way, and overdue says that it has fired.
	timeout *time.Timer
	overdue bool
	refused map[fingerprint]*doubt
	// lanes has the last lane to each unit that the session has had.
	lanes map[unitKey]*Lane
}

// doubt is the open question whether the host has used its session after the change with some number.
type doubt struct {
	path   *Path
	proven *atomic.Uint64
	stamp  uint64
	// refusal is the number of the refusal among those of its lane.
	refusal uint64
	// One of these is set when the call may go on.
	cleared, unanswered atomic.Bool
}

func (d *doubt) clear() {
	raise(d.proven, d.stamp)
	d.cleared.Store(true)
	d.path.reroute()
}

func raise(number *atomic.Uint64, to uint64) {
	for old := number.Load(); old < to && !number.CompareAndSwap(old, to); old = number.Load() {
	}
}

// fingerprint identifies a write by its lane, its command and its data.
type fingerprint struct {
	lane *Lane
	sum  uint64
}

// ask has a doubt settled, without waiting.
func (s *Session) ask(doubts ...*doubt) {
	s.mu.Lock()
	first, overdue := s.timeout == nil, s.overdue
	if first {
		s.asked, s.timeout = doubts, time.AfterFunc(pingTimeout, func() { s.giveUp(true) })
	} else {
		s.later = append(s.later, doubts...)
	}
	s.mu.Unlock()
	if overdue || first && !s.Ping() {
		s.giveUp(overdue)
	}
}

// giveUp has the writes in doubt refused. A ping that was sent stays under way, so that its late answer is not taken for
// that of a newer one.
func (s *Session) giveUp(sent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range slices.Concat(s.asked, s.later) {
		d.unanswered.Store(true)
		d.path.reroute()
	}
	s.asked, s.later, s.overdue = nil, nil, s.timeout != nil
	if !sent {
		s.endPingLocked()
	}
}

func (s *Session) endPingLocked() {
	if s.timeout != nil {
		s.timeout.Stop()
	}
	s.asked, s.later, s.timeout, s.overdue = nil, nil, nil, false
}

// Pong reports the host's answer to the last Ping.
func (s *Session) Pong() {
	s.mu.Lock()
	asked, later := s.asked, s.later
	s.endPingLocked()
	s.mu.Unlock()
	for _, d := range asked {
		d.clear()
	}
	if len(later) > 0 {
		s.ask(later...)
	}
}

// refuse notes a write that its host has not answered for, and returns true. If that write repeats one which was refused
// before it arrived, refuse settles the doubt about that one instead.
func (s *Session) refuse(c *Call, d *doubt) bool {
	key := c.fingerprint()
	s.mu.Lock()
	defer s.mu.Unlock()
	if earlier := s.refused[key]; earlier != nil && earlier.refusal <= c.arrived {
		delete(s.refused, key)
		earlier.clear()
		return false
	}
	if s.refused == nil || len(s.refused) == maxRefused {
		s.refused = map[fingerprint]*doubt{}
	}
	s.refused[key], d.refusal = d, c.lane.refusals.Add(1)
	return true
}

var fingerprintSeed = maphash.MakeSeed()

func (c *Call) fingerprint() fingerprint {
	var h maphash.Hash
	h.SetSeed(fingerprintSeed)
	head, out, _ := c.host.Encode(nil)
	for _, b := range append([][]byte{head}, out...) {
		h.Write(b)
	}
	return fingerprint{c.lane, h.Sum64()}
}
