package replicated

import (
	"errors"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
)

const (
	// firstWords is how long a connection may take to say what it is for, and maxSilent how many
	// may be silent at the same time.
	firstWords = 5 * time.Second
	maxSilent  = 256
)

// Split shares one address between the raft links of other members and everybody else, who speaks
// gRPC. Both begin with words of their own. Closing either part leaves the other one open.
func Split(on net.Listener) (links, rest net.Listener) {
	s := &splitter{on: on, done: make(chan struct{})}
	a, b := &part{splitter: s, conns: make(chan net.Conn), closed: make(chan struct{})}, &part{splitter: s, conns: make(chan net.Conn), closed: make(chan struct{})}
	s.links, s.rest, s.open = a, b, 2
	go s.run()
	return a, b
}

type splitter struct {
	on          net.Listener
	links, rest *part
	done        chan struct{} // closed when on fails or is closed
	err         error         // valid then

	mu   sync.Mutex
	open int // parts that are not closed
}

// part is the listener of one of both.
type part struct {
	*splitter
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (s *splitter) run() {
	slots := make(chan struct{}, maxSilent)
	for {
		conn, err := s.on.Accept()
		if temporary := (interface{ Temporary() bool })(nil); errors.As(err, &temporary) && temporary.Temporary() {
			time.Sleep(10 * time.Millisecond) // out of descriptors, most likely
			continue
		}
		if err != nil {
			s.err = err
			close(s.done)
			return
		}
		select {
		case slots <- struct{}{}:
		default:
			conn.Close()
			continue
		}
		go func() {
			to := s.rest
			if isLink(conn) {
				to = s.links
			}
			<-slots
			select {
			case to.conns <- conn:
			case <-to.closed:
				conn.Close()
			case <-s.done:
				conn.Close()
			}
		}()
	}
}

// isLink looks at the first bytes without taking them. Only an MDS gets to raft.
func isLink(conn net.Conn) bool {
	if from, known := conn.RemoteAddr().(backend.Peer); known && from.Role != "mds" {
		return false
	}
	conn.SetReadDeadline(time.Now().Add(firstWords))
	defer conn.SetReadDeadline(time.Time{})
	if inside, ok := conn.(interface{ Peek(int) ([]byte, error) }); ok { // of an encrypted one
		first, err := inside.Peek(len(raftnet.FirstWords))
		return err == nil && string(first) == raftnet.FirstWords
	}
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return false
	}
	first := make([]byte, len(raftnet.FirstWords))
	n := 0
	err = raw.Read(func(fd uintptr) bool {
		n, _, err = unix.Recvfrom(int(fd), first, unix.MSG_PEEK)
		return !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR)
	})
	return err == nil && n > 0 && string(first[:n]) == raftnet.FirstWords[:n]
}

// Accept implements net.Listener.
func (p *part) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.closed:
		return nil, net.ErrClosed
	case <-p.done:
		return nil, p.err
	}
}

// Close implements net.Listener. The second part to be closed closes the address.
func (p *part) Close() (err error) {
	p.once.Do(func() {
		close(p.closed)
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.open--; p.open == 0 {
			err = p.on.Close()
		}
	})
	return err
}

// Addr implements net.Listener.
func (p *part) Addr() net.Addr { return p.on.Addr() }
