package curvetest

import (
	"bufio"
	"io"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// call is a request that has arrived. Exactly one of answer and refuse is called, now or later.
type call struct {
	message, payload []byte
	answer           func(message proto.Message, payload []byte)
	refuse           func(code int32, text string)
}

type handlers map[brpc.Method]func(*call)

// decoding returns a handler that decodes the request, and refuses one that lacks a required field.
func decoding[R any, P interface {
	*R
	proto.Message
}](serve func(P, *call)) func(*call) {
	return func(c *call) {
		request := P(new(R))
		if err := proto.Unmarshal(c.message, request); err != nil {
			c.refuse(brpc.CodeBadRequest, "Fail to parse request message")
			return
		}
		serve(request, c)
	}
}

// answering is decoding for a handler that answers at once.
func answering[R any, P interface {
	*R
	proto.Message
}](serve func(P) proto.Message) func(*call) {
	return decoding(func(request P, c *call) { c.answer(serve(request), nil) })
}

// server is a process that listens at one address. Cluster.mu guards it.
type server struct {
	cluster  *Cluster
	address  string
	handlers handlers
	listener net.Listener // nil while the process is down
	conns    map[*connection]bool
	hung     bool
	// losing counts the answers that are to be lost, by method.
	losing map[string]int
	// slow has how long each method waits before it is served.
	slow map[string]time.Duration
	// waiting counts the calls that wait because they are slow, and mostWaiting is its highest value.
	waiting, mostWaiting int
	// changed tells the goroutines of the connections to look again.
	changed sync.Cond
}

type connection struct {
	net.Conn
	answers net.Buffers
	ended   bool
	// dropping: requests are read, but not served.
	dropping bool
}

func (c *Cluster) newServer(h handlers) *server {
	s := &server{cluster: c, address: "127.0.0.1:0", handlers: h, conns: make(map[*connection]bool)}
	s.changed.L = &c.mu
	s.listen()
	if s.listener != nil {
		s.address = s.listener.Addr().String() // it stays, so it can be read without the lock
	}
	return s
}

func (s *server) active() bool { return s.listener != nil && !s.hung }

func (s *server) listen() {
	l, err := virtual.Listen(s.address)
	if err != nil {
		s.cluster.t.Errorf("test server of CurveBS: %v", err)
		return
	}
	s.listener = l
	s.cluster.running.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			s.accept(l, &connection{Conn: conn})
		}
	})
}

func (s *server) accept(l net.Listener, conn *connection) {
	s.cluster.mu.Lock()
	defer s.cluster.mu.Unlock()
	if s.listener != l {
		conn.Close()
		return
	}
	s.conns[conn] = true
	s.cluster.running.Go(func() { s.read(conn) })
	s.cluster.running.Go(func() { s.write(conn) })
}

func (s *server) kill() {
	if s.listener != nil {
		s.listener.Close()
	}
	s.listener, s.hung = nil, false
	for conn := range s.conns {
		s.end(conn)
	}
}

func (s *server) end(conn *connection) {
	conn.ended = true
	conn.Close()
	delete(s.conns, conn)
	s.changed.Broadcast()
}

func (s *server) hang() { s.hung = s.listener != nil }

func (s *server) resume() {
	s.hung = false
	s.changed.Broadcast()
}

func (s *server) read(conn *connection) {
	r := bufio.NewReader(conn)
	for ended := false; !ended; {
		var meta brpc.Meta
		message, err := brpc.ReadFrame(r, &meta)
		c := &call{message: append([]byte(nil), message...)}
		if err == nil {
			c.payload = make([]byte, meta.GetPayloadSize())
			_, err = io.ReadFull(r, c.payload)
		}
		s.cluster.mu.Lock()
		for s.hung && !conn.ended {
			s.changed.Wait()
		}
		ended = err != nil || conn.ended
		if ended {
			s.end(conn)
		} else if !conn.dropping {
			s.serve(conn, &meta, c)
			s.cluster.store.advance()
		}
		s.cluster.mu.Unlock()
	}
}

func (s *server) serve(conn *connection, meta *brpc.Meta, c *call) {
	method := brpc.Method{Service: meta.GetRequest().GetService(), Name: meta.GetRequest().GetMethod()}
	reply := func(refusal *brpc.RemoteError, message proto.Message, payload []byte) {
		answer, size := &brpc.Meta{Response: &brpc.ResponseMeta{}, CallId: new(meta.GetCallId())}, len(payload)
		if refusal != nil {
			answer.Response.Code, answer.Response.Text = &refusal.Code, &refusal.Text
			message, size = nil, 0
		}
		frame, err := brpc.AppendFrame(nil, answer, message, size)
		if err != nil {
			s.cluster.t.Errorf("test server of CurveBS: answer to %s: %v", method.Name, err)
		}
		if s.losing[method.Name] > 0 {
			s.losing[method.Name]--
			s.end(conn)
		}
		conn.answers = append(conn.answers, append(frame, payload...))
		s.changed.Broadcast()
	}
	c.answer = func(message proto.Message, payload []byte) { reply(nil, message, payload) }
	c.refuse = func(code int32, text string) { reply(&brpc.RemoteError{Code: code, Text: text}, nil, nil) }
	switch handle := s.handlers[method]; {
	case handle == nil:
		c.refuse(brpc.CodeNoMethod, "Fail to find method")
	case s.slow[method.Name] > 0:
		s.waiting++
		s.mostWaiting = max(s.mostWaiting, s.waiting)
		s.cluster.after(s.slow[method.Name], func() { s.waiting--; handle(c) })
	default:
		handle(c)
	}
}

func (s *server) write(conn *connection) {
	for {
		s.cluster.mu.Lock()
		for (s.hung || len(conn.answers) == 0) && !conn.ended {
			s.changed.Wait()
		}
		answers, ended := conn.answers, conn.ended
		conn.answers = nil
		s.cluster.mu.Unlock()
		if ended {
			return
		}
		if _, err := answers.WriteTo(conn.Conn); err != nil {
			return
		}
	}
}
