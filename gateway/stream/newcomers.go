package stream

import (
	"container/list"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// grace is how long a newcomer may be silent before another gets its place: time for a distant
// or a busy client to answer a greeting.
const grace = time.Second

// newcomers are the connections of one listener that are in their handshake or login. When all
// places are taken, the next connection gets the place of the one that has been silent for
// longest. Those that never sent anything lose theirs before the others.
type newcomers struct {
	limit   int
	changed chan struct{} // somebody left, or was heard

	mu sync.Mutex // guards all below
	// The one that has been silent for longest comes first.
	silent, heard list.List
}

// newcomer is the place of one connection among them.
type newcomer struct {
	of  *newcomers
	cut func()

	// Guarded by of.mu:
	among *list.List // nil when it has left
	at    *list.Element
	quiet time.Time // since when
}

// newNewcomers has room for limit connections.
func newNewcomers(limit int) *newcomers {
	return &newcomers{limit: limit, changed: make(chan struct{}, 1)}
}

// admit returns a place, whose release must follow. cut ends the connection when another gets
// the place. While all others are within their grace, admit waits, and further connections wait
// in the listener's backlog. It is for one goroutine.
func (n *newcomers) admit(cut func()) *newcomer {
	c := &newcomer{of: n, cut: cut}
	for {
		wait := n.tryAdmit(c)
		if wait <= 0 {
			return c
		}
		select {
		case <-n.changed:
		case <-time.After(wait):
		}
	}
}

// tryAdmit returns how long it takes until there is a place, if there is none.
func (n *newcomers) tryAdmit(c *newcomer) (wait time.Duration) {
	n.mu.Lock()
	var quietest *newcomer
	if n.silent.Len()+n.heard.Len() >= n.limit {
		first := n.silent.Front()
		if first == nil {
			first = n.heard.Front()
		}
		quietest = first.Value.(*newcomer)
		wait = grace - time.Since(quietest.quiet)
		if wait > 0 {
			n.mu.Unlock()
			return wait
		}
		quietest.moveLocked(nil)
	}
	c.moveLocked(&n.silent)
	n.mu.Unlock()
	if quietest != nil {
		quietest.cut()
	}
	return 0
}

// noteHeard notes that the client has sent something.
func (c *newcomer) noteHeard() { c.move(&c.of.heard) }

// release gives the place back.
func (c *newcomer) release() { c.move(nil) }

func (c *newcomer) move(to *list.List) {
	c.of.mu.Lock()
	if c.among != nil { // else it has lost its place
		c.moveLocked(to)
	}
	c.of.mu.Unlock()
	waits.Wake(c.of.changed)
}

func (c *newcomer) moveLocked(to *list.List) {
	if c.among != nil {
		c.among.Remove(c.at)
	}
	c.among = to
	if to != nil {
		c.at, c.quiet = to.PushBack(c), time.Now()
	}
}
