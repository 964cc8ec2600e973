package multipath

import (
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A write is late if its host has abandoned the session, and may have written newer data on another path. A write that
// may be late is in doubt (see order.go). The doubt is cleared by proof that the host still uses the session. Traffic
// that merely arrives on the session does not prove that, because it may have been delayed together with the write.
// Only the reply to a ping that was sent after the doubt arose is proof. The ping is a NOP-In in iSCSI. In NVMe it is
// an asynchronous event, after which the host requests the next one.
//
// If the host cannot be pinged or does not reply in time, the write gets a status that hosts retry. A retry with the
// same command and data then serves as the proof.

const (
	// pingTimeout is how long a write waits for the answer to a ping.
	pingTimeout = time.Second
	// maxRefused bounds the refused writes whose retry a session expects.
	maxRefused = 1024
)

// Session is a host's connection to this gateway, which the host abandons only as a whole: an iSCSI session or an NVMe
// controller. The exported fields are constant.
type Session struct {
	// Host is the name that the host has on all its paths.
	Host string
	// Ping sends the host a ping without waiting, and returns false if it cannot. The front end calls Pong when the
	// reply arrives.
	Ping func() bool
	// Cut ends the session.
	Cut func(reason string)

	mu sync.Mutex // guards all below
	// asked has the doubts that the outstanding ping will settle. later has those that arose after it was sent, and so
	// need another ping.
	asked, later []*doubt
	// timeout is non-nil while a ping is outstanding.
	timeout *time.Timer
	// overdue says that the outstanding ping has timed out. Invariant: overdue implies timeout != nil.
	overdue bool
	// refused has the writes that were refused for lack of a reply, so that their retries are recognized.
	refused map[fingerprint]*doubt
	// lanes has the latest lane to each unit that the session has ever used. Logout needs them.
	lanes map[unitKey]*Lane
}

// doubt stands for a write that may be late. The owner numbers a unit's changes (order.go). The doubt is cleared when
// the host is seen to use its session after change number upTo.
type doubt struct {
	path *Path
	// proven points to Lane.proven or remoteLane.proven. Clearing the doubt raises it to upTo.
	proven *atomic.Uint64
	upTo   uint64
	// refusal is the value of Lane.refusals after this doubt's write was refused. Session.mu guards it.
	refusal uint64
	// cleared says that the host has answered, and unanswered that it has not done so in time. The call is held until
	// one of them is set.
	cleared, unanswered atomic.Bool
}

func (d *doubt) clear() {
	raise(d.proven, d.upTo)
	d.cleared.Store(true)
	d.path.reroute()
}

// raise sets number to the maximum of its value and to.
func raise(number *atomic.Uint64, to uint64) {
	for old := number.Load(); old < to && !number.CompareAndSwap(old, to); old = number.Load() {
	}
}

// fingerprint identifies a write by its lane, its command and its data.
type fingerprint struct {
	lane *Lane
	sum  uint64
}

// ask pings the host to settle doubts, or queues them if a ping is outstanding. It does not wait.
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

// giveUp marks all waiting doubts as unanswered. If the ping was sent, it stays outstanding, so that a late reply to it
// is not mistaken for the reply to a newer ping.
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

// refuseUnlessRetry decides on a write whose host has not answered the ping. Normally it remembers the write and returns true. If
// an identical write was refused before this one arrived, this one is the host's retry. refuse then clears the earlier
// doubt and returns false.
func (s *Session) refuseUnlessRetry(c *Call, d *doubt) bool {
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
	head, out, _ := c.local.Encode(nil)
	for _, b := range append([][]byte{head}, out...) {
		h.Write(b)
	}
	return fingerprint{c.lane, h.Sum64()}
}
