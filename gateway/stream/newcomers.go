package stream

import (
	"container/list"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// grace is how long a connection in its handshake may be silent before it can lose its slot. It leaves a distant or
// busy client time to answer a greeting.
const grace = time.Second

// handshakeSlots has the handshake slots of one listener, so that silent connections cannot lock clients out. When all slots
// are taken, a new connection gets the slot of the one that has been silent for longest. Connections that never sent
// anything lose their slots before the others.
type handshakeSlots struct {
	limit   int
	changed chan struct{} // signalled when a connection leaves or makes progress

	mu sync.Mutex // guards all below
	// silent has the connections that have sent nothing yet, and heard the others. In each list, the one that has been
	// silent for longest comes first. Invariant: together they have at most limit elements.
	silent, heard list.List
}

// handshakeSlot is the handshake slot of one connection.
type handshakeSlot struct {
	of  *handshakeSlots
	cut func()

	// Guarded by of.mu:
	among *list.List // of.silent or of.heard; nil once the slot is released or lost
	at    *list.Element
	quiet time.Time // when it was accepted or last heard
}

// newHandshakeSlots has room for limit connections.
func newHandshakeSlots(limit int) *handshakeSlots {
	return &handshakeSlots{limit: limit, changed: make(chan struct{}, 1)}
}

// admit returns a slot, which the caller must release. cut is called to end the connection if another one takes the
// slot. While all slots are within their grace period, admit blocks, and further connections wait in the listener's
// backlog. Only one goroutine may call it.
func (n *handshakeSlots) admit(cut func()) *handshakeSlot {
	c := &handshakeSlot{of: n, cut: cut}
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

// tryAdmit gives c a slot and returns 0, or returns how long it will take until a slot can be taken.
func (n *handshakeSlots) tryAdmit(c *handshakeSlot) (wait time.Duration) {
	n.mu.Lock()
	var quietest *handshakeSlot
	if n.silent.Len()+n.heard.Len() >= n.limit {
		first := n.silent.Front()
		if first == nil {
			first = n.heard.Front()
		}
		quietest = first.Value.(*handshakeSlot)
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
func (c *handshakeSlot) noteHeard() { c.move(&c.of.heard) }

// release frees the slot.
func (c *handshakeSlot) release() { c.move(nil) }

func (c *handshakeSlot) move(to *list.List) {
	c.of.mu.Lock()
	if c.among != nil { // otherwise it has lost its slot
		c.moveLocked(to)
	}
	c.of.mu.Unlock()
	waits.Wake(c.of.changed)
}

func (c *handshakeSlot) moveLocked(to *list.List) {
	if c.among != nil {
		c.among.Remove(c.at)
	}
	c.among = to
	if to != nil {
		c.at, c.quiet = to.PushBack(c), time.Now()
	}
}
