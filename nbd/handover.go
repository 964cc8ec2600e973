package nbd

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
)

// A gateway that is replaced passes the connections of its local clients to its successor. It stops each connection
// between two requests, and sends the socket with the result of the handshake. The client notices only a pause. A
// connection with TLS cannot be passed on, because crypto/tls does not export its keys.

// Handed is a connection on its way from one gateway to the next.
type Handed struct {
	Socket *os.File
	// State is what the client and the gateway have agreed on, in JSON.
	State string
}

// agreement is the content of Handed.State. A successor closes a connection whose version it does not know.
type agreement struct {
	Version  int    `json:"v"`
	Listener string `json:"on"`
	Volume   string `json:"volume"`
	// Identity keeps the client from continuing with another volume that has taken the name.
	Identity   string `json:"id"`
	Structured bool   `json:"structured,omitempty"`
	Extended   bool   `json:"extended,omitempty"`
	ReadOnly   bool   `json:"ro,omitempty"`
	// Allocation says that base:allocation is the one meta context.
	Allocation bool `json:"allocation,omitempty"`
	// Stamp is nil if a gateway of release 4 has sent the state. The client must then be assumed to have written.
	Stamp *attach.Stamp `json:"stamp"`
}

// An outdated client has a version of its own, because a successor of release 4 would ignore its stamp.
const agreementVersion, outdatedVersion = 1, 2

// handOver has the connections that a server passes to its successor, and those that it has inherited.
type handOver struct {
	// from selects the listeners whose connections are passed on. It is nil until HandOver.
	from atomic.Pointer[func(net.Addr) bool]
	// resuming has the agreement of each net.Conn that was handed to this server and is not served yet.
	resuming sync.Map

	mu     sync.Mutex // guards handed
	handed []Handed
}

// HandOver is Drain, but returns the connections on those unix listeners for which from returns true, instead of
// closing them. All requests that were read from them are answered.
func (s *Server) HandOver(ctx context.Context, from func(net.Addr) bool) ([]Handed, error) {
	s.handOver.from.Store(&from)
	err := s.Drain(ctx)
	s.handOver.mu.Lock()
	defer s.handOver.mu.Unlock()
	return slices.Clone(s.handOver.handed), err
}

// noteMovable records after the handshake whether the connection can be handed over. One with a dirty bitmap cannot,
// because the next gateway would lack the bitmap's state.
func (c *conn) noteMovable() {
	_, isUnix := c.Socket.(*net.UnixConn)
	hasBitmap := slices.ContainsFunc(c.contexts, func(m metaContext) bool { return m.name != allocationContext })
	c.movable.Store(isUnix && !c.attached && !c.sealed && !hasBitmap && len(c.contexts) <= 1)
}

// Drain implements stream.Client.
func (c *conn) Drain() {
	if from := c.server.handOver.from.Load(); from != nil && c.movable.Load() && (*from)(c.Listener().Addr()) {
		c.In.Interrupt()
	} else {
		c.Conn.Drain()
	}
}

// agreement describes a connection that is to be passed on. passOn adds the stamp later, because requests in flight may
// still change it.
func (c *conn) agreement() (*agreement, error) {
	ctx, cancel := context.WithTimeout(c.Context(), describePatience)
	defer cancel()
	identity, err := c.handle.Identity(ctx)
	if err != nil {
		return nil, err
	}
	name := c.handle.Info().Name
	c.server.gateway.KeepForSuccessor(name)
	return &agreement{agreementVersion, c.Listener().Addr().String(), name, identity, c.format.structured, c.format.extended, c.readOnly, len(c.contexts) > 0, nil}, nil
}

// passOn keeps the socket for HandOver. The connection must have no request under way.
func (c *conn) passOn(a *agreement) error {
	a.Stamp = new(c.handle.Attachment().Stamp())
	if *a.Stamp == attach.OutdatedStamp {
		a.Version = outdatedVersion
	}
	state, _ := json.Marshal(a) // it has only plain fields
	if err := c.detach(); err != nil {
		return err
	}
	h := &c.server.handOver
	h.mu.Lock()
	defer h.mu.Unlock()
	h.handed = append(h.handed, Handed{c.detached, string(state)})
	return nil
}

// Resume returns a listener that first accepts the handed connections that originally came through l's address. They
// thus count against its limits, and obey its rule for TLS. The caller closes the sockets of handed afterwards.
func (s *Server) Resume(l net.Listener, handed []Handed) net.Listener {
	r := &resuming{Listener: l, first: make(chan net.Conn, len(handed))}
	for _, h := range handed {
		var a agreement
		if json.Unmarshal([]byte(h.State), &a) != nil || a.Version != agreementVersion && a.Version != outdatedVersion || a.Listener != l.Addr().String() {
			continue
		}
		if nc, err := net.FileConn(h.Socket); err == nil {
			s.handOver.resuming.Store(nc, a)
			r.first <- nc
		}
	}
	close(r.first)
	return r
}

type resuming struct {
	net.Listener
	first chan net.Conn
}

func (r *resuming) Accept() (net.Conn, error) {
	if nc, has := <-r.first; has {
		return nc, nil
	}
	return r.Listener.Accept()
}

func (r *resuming) Close() error {
	for nc := range r.first {
		_ = nc.Close()
	}
	return r.Listener.Close()
}

// resume replaces the handshake for a connection that was handed over.
func (c *conn) resume(a agreement) error {
	if c.encryption().Required {
		return errors.New("the client has come without TLS, which this gateway requires")
	}
	if err := c.checkUser(); err != nil {
		return err
	}
	c.format = format{structured: a.Structured, extended: a.Extended}
	if a.Allocation {
		c.contexts = []metaContext{{name: allocationContext}}
	}
	r := c.request(a.Volume, !a.ReadOnly)
	r.Identity, r.KeepIfOutdated = attach.ParseIdentity(a.Identity), true
	if a.Stamp != nil {
		r.Stamp = *a.Stamp
	} else {
		r.Caches = !a.ReadOnly
	}
	r.Again = func(err error) bool {
		return (attach.Unanswered(err) || errors.Is(err, backend.ErrBusy)) && !c.Draining() && !c.HungUp()
	}
	return c.openExport(c.Context(), r)
}
