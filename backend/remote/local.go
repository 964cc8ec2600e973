package remote

import (
	"context"
	"net"
	"os"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/hugepage"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A chunkserver on this machine is called near. It gets a local channel (pb.LocalNet), which is a side channel that
// takes changes too. Whenever that is down, operations go over the network.
//
// The server reads directly into the buffers that Lend has given out. If such a read is cancelled, or its stream ends,
// the server may still fill the buffer. So the buffer is revoked until the reply comes, or the server has restarted.

// offer is what a server has said in its OFFER frame.
type offer struct {
	pb.Offer
	near bool
}

func (s *server) isNear() bool {
	o := s.offer.Load()
	return o != nil && o.near
}

// IsNear implements backend.Readers.
func (c *Chunks) IsNear(id backend.ServerID) bool {
	s := c.server(id)
	return s != nil && s.isNear()
}

// takeOffer handles the OFFER frame on one of the link's own streams.
func (k *link) takeOffer(frame []byte, st *stream) error {
	o, err := pb.ReadOffer(frame)
	if err == nil && st == k.streams[0] {
		k.s.offer.Store(&offer{o, o.Site != "" && o.Site == k.s.c.opts.Local.Site(st.from)})
	}
	return err
}

// submitLocal reports whether the local channel has taken op.
func (s *server) submitLocal(op *backend.Op, frame *[]byte) bool {
	// An empty read may be the question to a voter, which relies on the copyset's own channel.
	if !s.isNear() || op.Kind == backend.OpRead && op.Len == 0 {
		return false
	}
	if s.local.submit(op, frame) != nil {
		waits.Wake(s.local.wanted)
		return false
	}
	return true
}

// dialLocal connects to the server's local listener. memory is what the server can fill, or nil.
func (k *link) dialLocal(limit context.Context) (_ net.Conn, memory *hugepage.Shared, _ error) {
	o := k.s.offer.Load()
	if o == nil {
		return nil, nil, errBroken
	}
	conn, err := k.s.c.opts.Local.Dial(limit, o.Name)
	if err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(limit, func() { conn.Close() })()
	var file *os.File
	if memory = k.s.c.memory(); memory != nil {
		file = memory.File()
	}
	passed, err := pb.BeginLocal(conn, o.Offer, file)
	if err != nil {
		conn.Close()
		return nil, nil, err
	}
	if !passed {
		return conn, nil, nil
	}
	return conn, memory, nil
}

// openLocal opens the stream of the local channel.
func (k *link) openLocal(limit, life context.Context) (*stream, error) {
	conn, memory, err := k.dialLocal(limit)
	if err != nil {
		return nil, err
	}
	st, _, err := k.greet(life, conn, true)
	if err == nil {
		st.memory, st.needsGrants = memory, k.streams[0].needsGrants
	}
	return st, err
}

// holdUntilRestart keeps a revoked buffer from being shared while the server's present process lives.
func (s *server) holdUntilRestart(buffer []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.revoked = append(s.revoked, buffer)
}

// noteIncarnationLocked releases the revoked buffers if the server is a new process.
func (s *server) noteIncarnationLocked(incarnation uint64) {
	if incarnation == s.incarnation {
		return
	}
	for _, buffer := range s.revoked {
		s.c.memory().Release(buffer)
	}
	s.incarnation, s.revoked = incarnation, nil
}

// newMemory returns nil if the kernel refuses. Reads are then copied through the socket.
func (c *Chunks) newMemory() *hugepage.Shared {
	memory, err := hugepage.NewShared()
	if err != nil {
		c.log.Info("no memory is shared with the chunkservers of this machine", "err", err)
	}
	return memory
}

var _ backend.Lender = (*Chunks)(nil)

// Lend implements backend.Lender.
func (c *Chunks) Lend(n int) []byte {
	if memory := c.memory(); memory != nil {
		return memory.Get(n)
	}
	return nil
}

// TakeBack implements backend.Lender.
func (c *Chunks) TakeBack(buffer []byte) { c.memory().Free(buffer) }
