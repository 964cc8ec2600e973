package chunkserver

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/hugepage"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// localService is the state for the clients on this machine, whose protocol package pb describes.
type localService struct {
	// net is nil, and name is "", if there is no listener.
	net  pb.LocalNet
	name string
	// tickets has a sponsor for each pb.Secret that is the ticket of an open stream.
	tickets sync.Map
}

// sponsor is a stream on the network, whose identity and lifetime a local stream takes.
type sponsor struct {
	life  context.Context
	from  backend.Peer
	proof pb.Secret
}

// listenLocally serves local streams until ctx ends. If it cannot, clients use the network.
func (s *ioService) listenLocally(ctx context.Context, on pb.LocalNet) {
	if on == nil {
		return
	}
	l, name, err := on.Listen()
	if err != nil {
		s.log.Warn("gateways on this machine must use the network", "err", err)
		return
	}
	s.local.net, s.local.name = on, name
	context.AfterFunc(ctx, func() { l.Close() })
	s.running.Go(func() {
		_ = socket.AcceptEach(l, nil, func(conn net.Conn) { s.running.Go(func() { s.serveLocal(ctx, conn) }) })
	})
}

// offer answers the client's first ASK for pb.AskOffer. The ticket is valid until ctx ends.
func (st *ioStream) offer(ctx context.Context) {
	if st.knowsPositions.Swap(true) {
		return
	}
	var o pb.Offer
	if local := &st.local; local.net != nil && !st.side {
		rand.Read(o.Ticket[:])
		rand.Read(o.Proof[:])
		o.Site, o.Name = local.net.Site(st.address), local.name
		local.tickets.Store(o.Ticket, sponsor{ctx, st.grants.holder, o.Proof})
		context.AfterFunc(ctx, func() { local.tickets.Delete(o.Ticket) })
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.unsentOffer = pb.AppendOffer(nil, o)
	st.wakeLocked()
}

func (s *ioService) serveLocal(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	conn.SetDeadline(time.Now().Add(helloTimeout))
	by, memory, err := s.acceptLocal(conn)
	if err != nil {
		s.log.Debug("a local client is refused", "err", err)
		return
	}
	defer memory.release()
	s.serveConn(by.life, conn, by.from, memory)
}

func (s *ioService) acceptLocal(conn net.Conn) (by sponsor, _ *clientMemory, _ error) {
	if err := countWithin(&s.strangers, s.maxStreams); err != nil {
		return by, nil, err
	}
	defer s.strangers.Add(-1)
	file, err := pb.AcceptLocal(conn, func(ticket pb.Secret) (pb.Secret, bool) {
		found, known := s.local.tickets.Load(ticket)
		by, _ = found.(sponsor)
		return by.proof, known
	})
	memory := &clientMemory{unmap: func() {}}
	memory.users.Store(1)
	if file != nil {
		defer file.Close()
		memory.bytes, memory.unmap, err = hugepage.MapShared(file)
	}
	return by, memory, err
}

// clientMemory has the buffers of a local client. It stays mapped until the stream and all reads into it have ended.
type clientMemory struct {
	bytes []byte
	unmap func()
	users atomic.Int64
}

// check refuses an OP frame whose buffer is not within the memory. m is nil for a stream on the network.
func (m *clientMemory) check(frame []byte, length int64) error {
	if off, shared := pb.SharedAt(frame); shared && (m == nil || off+length > int64(len(m.bytes))) {
		return fmt.Errorf("%w: a read of %d bytes into shared memory at %d, which the client has not passed", backend.ErrInvalid, length, off)
	}
	return nil
}

// use returns a range that has passed check. The caller must call release.
func (m *clientMemory) use(off, length int64) []byte {
	m.users.Add(1)
	return m.bytes[off : off+length : off+length]
}

func (m *clientMemory) release() {
	if m.users.Add(-1) == 0 {
		m.unmap()
	}
}
