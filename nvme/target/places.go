package target

import (
	"net"
	"sync"
)

// connReservations reserves connections at each listener for the queues that controllers were granted. A host fails its whole
// controller if one granted queue cannot connect, but it accepts a smaller grant.
type connReservations struct {
	limit int

	mu       sync.Mutex // guards all below, and the field promised of the controllers
	promised map[net.Listener]int
}

// promise replaces a controller's reservation with one for its admin queue and up to wish IO queues. It returns the
// number of IO queues, which is 0 if the listener is full. The first controller may have an eighth of all connections,
// and the share shrinks as the listener fills.
func (p *connReservations) promise(c *controller, wish int) (granted int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	others := p.promised[c.admin.Listener()] - c.promised
	free := p.limit - others
	granted = max(0, min(wish, maxQueues, free-1, max(1, int(float64(free)/8*float64(free)/float64(p.limit)))))
	c.promised = granted + min(granted, 1)
	p.promised[c.admin.Listener()] = others + c.promised
	return granted
}
