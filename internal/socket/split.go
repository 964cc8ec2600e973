package socket

import (
	"context"
	"net"
	"sync"
	"time"
)

const (
	// firstBytesTimeout is how long a connection may take to send its first bytes. maxSilent bounds the connections that have
	// not sent them yet.
	firstBytesTimeout = 5 * time.Second
	maxSilent         = 1024
)

// Split shares a listener between two protocols. A connection goes to chosen if choose, which may Peek,
// says so. Closing either part leaves the other one open.
func Split(on net.Listener, choose func(Conn) bool) (chosen, rest net.Listener) {
	s := &splitter{on: on, choose: choose}
	s.life, s.end = context.WithCancelCause(context.Background())
	a, b := &part{splitter: s, conns: make(chan net.Conn), closed: make(chan struct{})}, &part{splitter: s, conns: make(chan net.Conn), closed: make(chan struct{})}
	s.chosen, s.rest, s.open = a, b, 2
	go s.run()
	return a, b
}

type splitter struct {
	on           net.Listener
	choose       func(Conn) bool
	chosen, rest *part
	// life ends with the error of on.
	life context.Context
	end  context.CancelCauseFunc

	// mu guards open.
	mu   sync.Mutex
	open int // parts that are not closed
}

// part is the listener for one of the two protocols.
type part struct {
	*splitter
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (s *splitter) run() {
	slots := make(chan struct{}, maxSilent)
	s.end(AcceptEach(s.on, nil, func(conn net.Conn) {
		select {
		case slots <- struct{}{}:
		default:
			conn.Close()
			return
		}
		go func() {
			conn := Of(conn)
			to := s.partFor(conn)
			<-slots
			select {
			case to.conns <- conn:
			case <-to.closed:
				conn.Close()
			case <-s.life.Done():
				conn.Close()
			}
		}()
	}))
}

func (s *splitter) partFor(conn Conn) *part {
	defer context.AfterFunc(s.life, func() { conn.Close() })()
	conn.SetReadDeadline(time.Now().Add(firstBytesTimeout))
	defer conn.SetReadDeadline(time.Time{})
	if s.choose(conn) {
		return s.chosen
	}
	return s.rest
}

// Accept implements net.Listener.
func (p *part) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.closed:
		return nil, net.ErrClosed
	case <-p.life.Done():
		return nil, context.Cause(p.life)
	}
}

// Close implements net.Listener. The second part to be closed closes the address.
func (p *part) Close() (err error) {
	p.once.Do(func() {
		close(p.closed)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.open--
		if p.open == 0 {
			err = p.on.Close()
		}
	})
	return err
}

// Addr implements net.Listener.
func (p *part) Addr() net.Addr { return p.on.Addr() }
