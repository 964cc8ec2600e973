package vhost

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// A guest outlives its connection, and so does its cache. To find out whether another writer has made that cache stale,
// the gateway needs the guest's stamp (see package attach) after a reconnect. The stamp is therefore kept at the end of
// the in-flight area, which the client sends again after a reconnect, and drops only when the guest resets the device.
// Not every client has such an area, so a gateway that is replaced also passes the stamp to its successor.

// history is what a gateway tells its successor about a guest. It travels as the body of a SetConfig message, which a
// successor of release 4 ignores.
type history struct {
	Identity string       `json:"id,omitempty"`
	Stamp    attach.Stamp `json:"stamp,omitempty"`
	// Shares says that the guest was started under release 4, which let all guests share a disk.
	Shares bool `json:"shares,omitempty"`
	// Slots says that the client uses memory slots.
	Slots bool `json:"slots,omitempty"`
	// unknown is set if the previous gateway has sent no history, so the guest must be assumed to have written.
	unknown bool
}

const historyKind = wire.SetConfig

func (h history) message() wire.Message {
	body, _ := json.Marshal(h) // it has only plain fields
	return wire.Message{Kind: historyKind, Body: body}
}

// run is a guest's use of its disk, from the start of the first queue to the stop of the last.
type run struct {
	// writer is the attachment of a guest that runs and may write, else nil.
	writer atomic.Pointer[attach.Attachment]
	// refusal is not nil once the guest was refused because another one ran.
	refusal atomic.Pointer[error]
	// stamped is set once a queue has started on this connection, from when on the in-flight area has the guest's
	// stamp.
	stamped atomic.Bool

	starting sync.Mutex // guards begun
	begun    bool

	mu sync.Mutex // guards note
	// note holds the stamp in the in-flight area of the last run, or is nil.
	note *guest.Note
}

// request describes the connection's guest to the gateway.
func (c *conn) request() attach.Request {
	r := attach.Request{
		Volume: c.disk.Volume, Identity: attach.ParseIdentity(c.history.Identity), Policy: attach.Reader, Kind: attach.Guest, Client: c.Peer().Address,
	}
	if !c.disk.ReadOnly {
		r.Policy, r.Stamp, r.KeepIfOutdated, r.Remember = attach.Roaming, c.history.Stamp, true, c.remember
		r.Sole, r.Caches = !c.shares(), c.history.unknown
	}
	return r
}

func (c *conn) shares() bool { return c.disk.Shared || c.history.Shares }

// remember stores the guest's stamp. The gateway calls it when the guest has become a writer, or is outdated.
func (c *conn) remember(_ context.Context, s attach.Stamp) error {
	if err := c.run.raise(s); err != nil || s == attach.OutdatedStamp {
		return err
	}
	c.refuseUnwritten()
	return nil
}

func (r *run) raise(s attach.Stamp) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, err := r.note.Raise(uint64(s))
	return err
}

// beginRun is called by each queue before its first request. It presents the stamp of a guest that has reconnected to
// the gateway. If two guests now run on the disk, it refuses the later one, unless only that one has written. The
// caller holds the device's mu.
func (c *conn) beginRun() error {
	r, a := &c.run, c.volume.Attachment()
	r.starting.Lock()
	defer r.starting.Unlock()
	if err := c.inflight.Claim(c.volume.hash); err != nil || r.begun || c.disk.ReadOnly {
		return err
	}
	r.mu.Lock()
	r.note = c.inflight.Note()
	stamp, err := r.note.Raise(uint64(a.Stamp()))
	r.mu.Unlock()
	if err != nil {
		return fmt.Errorf("the in-flight area cannot keep the guest's stamp: %w", err)
	}
	r.begun = true
	r.stamped.Store(true)
	if other := c.socket.server.admit(c, a, attach.Stamp(stamp)); other != nil {
		return c.refuse(a, other)
	} else if a.State() == attach.Writing {
		c.refuseUnwritten()
	}
	return nil
}

// expectReturn is called before the volume is released. If the guest is a writer, it tells the gateway that the guest
// may reconnect with an older stamp than that of the volume's next open. The exception is a client that has hung up
// itself after a queue has started, because then its in-flight area has the stamp of this open.
func (c *conn) expectReturn(a attach.Attachment) {
	if a.State() == attach.Writing && !(isHangUp(context.Cause(c.ctx)) && c.run.stamped.Load()) {
		a.Expect()
	}
}

// refuse permanently fences the connection's guest, in favour of another one.
func (c *conn) refuse(a attach.Attachment, other *conn) error {
	a.Return(attach.OutdatedStamp)
	refusal := fmt.Errorf("the guest of %s is refused, and all its requests fail, because that of %s runs on this disk "+
		"(stop the refused guest; if guests are made to share the disk, remove the socket and add it again with --shared)", c.Peer().Address, other.Peer().Address)
	c.run.refusal.Store(&refusal)
	c.complain(refusal)
	return c.run.raise(attach.OutdatedStamp)
}

// refuseUnwritten fences the guests that started while this writer was paused or away, and have only read.
func (c *conn) refuseUnwritten() {
	s := c.socket.server
	s.mu.Lock()
	rivals := s.rivalsLocked(c)
	s.mu.Unlock()
	for other, a := range rivals {
		if c.run.writer.Load() != nil && a.State().Unwritten() {
			_ = other.refuse(a, c) // it stays fenced while it is connected
		}
	}
}

// end is called when the last queue has stopped.
func (r *run) end() {
	r.starting.Lock()
	defer r.starting.Unlock()
	r.begun = false
	r.writer.Store(nil)
}

// admit registers the guest of a connection as running, unless another guest runs on its disk, which it then returns. A
// migration passes, because the source has stopped its queues before the destination starts its own. A running guest
// that may be outdated blocks no other.
func (s *Server) admit(c *conn, a attach.Attachment, stamp attach.Stamp) (rival *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.Return(stamp)
	for other, running := range s.rivalsLocked(c) {
		if mine, theirs := a.State(), running.State(); !mine.Final() && theirs == attach.Writing || mine.Unwritten() && theirs.Unwritten() {
			return other
		}
	}
	c.run.writer.Store(&a)
	return nil
}

// rivalsLocked returns the other guests that run on a connection's disk, unless its guest shares the disk.
func (s *Server) rivalsLocked(c *conn) map[*conn]attach.Attachment {
	rivals := map[*conn]attach.Attachment{}
	for other := range s.conns {
		running := other.run.writer.Load()
		if running == nil || other == c || other.disk.Volume != c.disk.Volume || c.shares() {
			continue
		}
		other.endIfHungUp()
		if !other.HungUp() {
			rivals[other] = *running
		}
	}
	return rivals
}

// passHistory returns what the successor must know of the guest, whose queues have stopped.
func (c *conn) passHistory() history {
	c.mu.RLock()
	defer c.mu.RUnlock()
	h := c.history
	h.Slots = c.usesSlots
	if c.volume != nil {
		c.socket.server.gateway.KeepForSuccessor(c.volume.Info().Name)
		h.Identity, h.Stamp = c.volume.identity, max(h.Stamp, c.volume.Attachment().Stamp())
	}
	return h
}
