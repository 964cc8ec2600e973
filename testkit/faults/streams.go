package faults

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"

	"github.com/opencurve/curve-nbd/internal/socket"
)

// Message is a gRPC message for a hook.
type Message struct {
	// Method is the RPC's path: /package.Service/Method.
	Method string
	// ToServer is true for requests and false for responses.
	ToServer bool
	// Stream numbers the RPCs of a Streams, Index the messages of one direction of
	// it, both from 0.
	Stream, Index int
	// Data is valid during the call of the hook. Do not change it.
	Data []byte
}

// Action says what to do with a message.
type Action uint8

const (
	// Pass the message on.
	Pass Action = iota
	// Drop it.
	Drop
	// Keep it for later. Later messages overtake it.
	Keep
	// Copy passes it on and keeps a copy.
	Copy
)

// Streams is a proxy of one server of gRPC and data connections,
// with a hook for every message. Each client connection has
// its own connection to the server. When one breaks, the other is closed too, unless it still needs
// to deliver kept requests.
type Streams struct {
	listener net.Listener
	server   *http.Server

	mu      sync.Mutex // guards what follows
	target  string
	hook    func(Message) Action
	kept    []*Kept
	grown   chan struct{} // closed when kept grows
	streams int
	conns   map[*conn]struct{}
	closed  bool

	running sync.WaitGroup
}

// NewStreams listens on loopback for the server at target.
func NewStreams(target string) (*Streams, error) {
	l, err := listenBelowEphemeral()
	if err != nil {
		return nil, err
	}
	data, calls := socket.Split(resetting{l}, isData)
	s := &Streams{target: target, listener: data, grown: make(chan struct{}), conns: map[*conn]struct{}{}}
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	s.server = &http.Server{
		Handler: http.HandlerFunc(s.serve), Protocols: &protocols, ConnContext: s.connect, ConnState: s.connState,
		HTTP2: &http.HTTP2Config{MaxReceiveBufferPerConnection: window, MaxReceiveBufferPerStream: window, MaxConcurrentStreams: 1000},
	}
	s.running.Go(func() { s.acceptData(data) })
	s.running.Go(func() { _ = s.server.Serve(calls) }) // ends with ErrServerClosed
	return s, nil
}

// window is the flow-control window of either side, in bytes.
const window = 1 << 24

// Addr is where clients connect to.
func (s *Streams) Addr() string { return s.listener.Addr().String() }

// SetTarget sets the address at which the server listens.
func (s *Streams) SetTarget(addr string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.target = addr
}

// Intercept calls hook for every message from now on, one at a time. nil forwards all messages.
// hook must not call methods of s.
func (s *Streams) Intercept(hook func(Message) Action) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hook = hook
}

// Kept is a message that was kept.
type Kept struct {
	Message
	sink *sink
}

// Deliver sends the message on its original stream. It fails if that stream has ended.
func (k *Kept) Deliver() error { return k.sink.send(k.Data) }

// AwaitKept waits until n messages are kept, and returns all that are.
func (s *Streams) AwaitKept(ctx context.Context, n int) ([]*Kept, error) {
	for {
		s.mu.Lock()
		kept, grown := s.kept, s.grown
		s.mu.Unlock()
		if len(kept) >= n {
			return kept[:len(kept):len(kept)], nil
		}
		select {
		case <-grown:
		case <-ctx.Done():
			return kept, fmt.Errorf("%d messages kept, waiting for %d: %w", len(kept), n, ctx.Err())
		}
	}
}

// callHook asks the hook, and keeps what it wants kept. It returns whether to pass the
// message on.
func (s *Streams) callHook(m Message, f *rpc, to *sink) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hook == nil {
		return true
	}
	action := s.hook(m)
	if action == Keep || action == Copy {
		m.Data = append([]byte(nil), m.Data...)
		s.kept = append(s.kept, &Kept{Message: m, sink: to})
		to.expected.Add(1)
		if m.ToServer {
			f.conn.kept.Add(1)
		}
		close(s.grown)
		s.grown = make(chan struct{})
	}
	return action == Pass || action == Copy
}

// Break resets the connections of all clients. Connections to the server stay open if they still
// need to deliver kept requests.
func (s *Streams) Break() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.client.Close()
	}
}

// Close ends all connections and waits.
func (s *Streams) Close() {
	s.mu.Lock()
	s.closed = true
	for c := range s.conns {
		c.end()
	}
	s.mu.Unlock()
	_ = s.server.Close() // what it says is that of a listener closed before
	s.listener.Close()
	s.running.Wait()
}
