package virtual

import (
	"bytes"
	"io"
	"net"
	"os"
	"time"
)

// conn is one end of a connection. Network.mu guards it.
type conn struct {
	owner   *Process
	address address
	peer    *conn
	// in has the bytes on their way here. ended: no more will follow.
	in       []segment
	ended    bool
	closed   bool
	deadline time.Time
	// wake has a token when Read should look again.
	wake chan struct{}
}

type segment struct {
	data    []byte
	arrives time.Time
}

func (p *Process) newConnLocked(a address) *conn {
	c := &conn{owner: p, address: a, wake: make(chan struct{}, 1)}
	p.net.conns[c] = struct{}{}
	return c
}

func (c *conn) wakeLocked() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *conn) endLocked() {
	c.ended = true
	c.wakeLocked()
}

func (c *conn) Read(p []byte) (int, error) {
	for {
		n, until, err := c.tryRead(p)
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}
		var due <-chan time.Time
		if !until.IsZero() {
			due = time.After(time.Until(until))
		}
		select {
		case <-c.wake:
		case <-due:
		}
	}
}

// tryRead reads what has arrived. If that is nothing, until is when to look again, zero for no certain time.
func (c *conn) tryRead(p []byte) (n int, until time.Time, err error) {
	network := c.owner.net
	network.mu.Lock()
	defer network.mu.Unlock()
	now := time.Now()
	switch {
	case c.closed:
		return 0, until, net.ErrClosed
	case !c.deadline.IsZero() && !now.Before(c.deadline):
		return 0, until, os.ErrDeadlineExceeded
	case !network.openLocked(c.peer.owner.host, c.owner.host):
		return 0, c.deadline, nil
	case len(c.in) == 0 && c.ended:
		return 0, until, io.EOF
	case len(c.in) == 0:
		return 0, c.deadline, nil
	case now.Before(c.in[0].arrives):
		return 0, c.in[0].arrives, nil
	}
	head := &c.in[0]
	n = copy(p, head.data)
	head.data = head.data[n:]
	if len(head.data) == 0 {
		c.in = c.in[1:]
	}
	return n, until, nil
}

func (c *conn) Write(p []byte) (int, error) {
	network := c.owner.net
	network.mu.Lock()
	defer network.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	if to := c.peer; !to.closed && !to.ended && len(p) > 0 {
		latency := minLatency + time.Duration(network.rnd.Int64N(int64(maxLatency-minLatency)))
		slow := network.congested[to.owner.host]
		begins := time.Now().Add(latency + slow.Delay)
		if last := len(to.in) - 1; last >= 0 && to.in[last].arrives.After(begins) {
			begins = to.in[last].arrives
		}
		to.in = append(to.in, segment{bytes.Clone(p), begins.Add(time.Duration(len(p)) * slow.PerByte)})
		to.wakeLocked()
	}
	return len(p), nil
}

func (c *conn) Close() error {
	c.owner.net.mu.Lock()
	defer c.owner.net.mu.Unlock()
	c.closeLocked()
	return nil
}

func (c *conn) closeLocked() {
	c.closed, c.in = true, nil
	delete(c.owner.net.conns, c)
	c.wakeLocked()
	c.peer.endLocked()
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.owner.net.mu.Lock()
	defer c.owner.net.mu.Unlock()
	c.deadline = t
	c.wakeLocked()
	return nil
}

func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }
func (c *conn) LocalAddr() net.Addr              { return c.address }
func (c *conn) RemoteAddr() net.Addr             { return c.peer.address }
