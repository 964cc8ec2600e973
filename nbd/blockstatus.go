package nbd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// maxExtents bounds one BLOCK_STATUS reply, so that it fits a buffer of 64 KiB in
// either form.
const maxExtents = 4000

// maxLongStatuses bounds the replies with several extents that a connection has in flight. If the client does not read
// them, they take as much memory as a batch of reads.
const maxLongStatuses = 4

// status queues a BLOCK_STATUS for another goroutine, since it may wait for metadata. A list of extents can be large,
// and a client need not read its replies. So the reply is encoded into a gateway.Buffer, where it counts against the
// gateway's memory limits.
func (c *conn) status(cmd *command) (err error) {
	asked := contextSet(1)<<len(c.contexts) - 1
	if cmd.Payload {
		if asked, err = c.statusFilter(cmd); err != nil {
			var wire *wireError
			if errors.As(err, &wire) {
				return c.answer(cmd, err)
			}
			return err
		}
	}
	room := int64(0) // a single extent fits the buffer's head
	if n := asked.count(); n*cmd.extents(asked) > 1 {
		room = int64(n * c.format.statusSize(cmd.extents(asked)))
		if err := c.awaitLongStatus(); err != nil {
			return err
		}
	}
	buf, err := c.buffer(room)
	if err != nil {
		return err
	}
	t := c.newTask(cmd, buf)
	t.contexts = asked
	c.statuses.add(t)
	return nil
}

// awaitLongStatus waits until one more long reply may be under way.
func (c *conn) awaitLongStatus() error {
	if c.statuses.long == nil {
		c.statuses.long = make(chan struct{}, maxLongStatuses)
	}
	select {
	case c.statuses.long <- struct{}{}:
		return nil
	default:
	}
	if err := c.send(); err != nil {
		return err
	}
	select {
	case c.statuses.long <- struct{}{}:
		return nil
	case <-c.Context().Done():
		return context.Cause(c.Context())
	}
}

// extents is how many extents the reply to a BLOCK_STATUS may have for each context.
func (cmd *command) extents(asked contextSet) int {
	if cmd.Flags&cmdFlagReqOne != 0 {
		return 1
	}
	return maxExtents / asked.count()
}

// longStatus says whether the reply may have more than one extent.
func (t *task) longStatus() bool { return t.contexts.count()*t.command.extents(t.contexts) > 1 }

// statuses queues the BLOCK_STATUS commands of a connection. They are served one at a time, because collecting the
// extents of a fragmented chunk takes several times the memory of the reply. So a command that waits for a copyset
// without a leader delays the next one.
type statuses struct {
	long chan struct{} // has an entry for each long reply under way

	mu      sync.Mutex // guards all below
	waiting []*task
	working bool
}

func (s *statuses) add(t *task) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = append(s.waiting, t)
	if !s.working {
		s.working = true
		go s.work()
	}
}

// work serves the queue, and returns when it is empty.
func (s *statuses) work() {
	room := extentRooms.Get().(*[]backend.Extent)
	defer extentRooms.Put(room)
	for t := s.next(); t != nil; t = s.next() {
		t.request.Data, t.request.Err = t.blockStatus(room)
		t.conn.writer.Finish(t)
	}
}

// extentRooms pools the scratch slices in which extents are collected.
var extentRooms = sync.Pool{New: func() any { return new([]backend.Extent) }}

func (s *statuses) next() *task {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) == 0 {
		s.waiting, s.working = nil, false
		return nil
	}
	t := s.waiting[0]
	s.waiting = s.waiting[1:]
	return t
}

// statusFilter reads the payload form of BLOCK_STATUS (extension-ext-header):
// the effect length, then the context ids that the client wants answered.
func (c *conn) statusFilter(cmd *command) (asked contextSet, err error) {
	if cmd.Length < 12 || cmd.Length%4 != 0 || cmd.Length > bufferedWrite {
		n := int64(cmd.Length)
		if err := c.In.Discard(n); err != nil {
			return 0, err
		}
		return 0, &wireError{errnoInval, fmt.Sprintf("block status payload of %d bytes", n)}
	}
	payload := c.In.Bytes()[:cmd.Length]
	c.In.Skip(len(payload))
	cmd.Length = binary.BigEndian.Uint64(payload)
	for id := range slices.Chunk(payload[8:], 4) {
		i := binary.BigEndian.Uint32(id) - 1
		if i >= uint32(len(c.contexts)) || asked&(1<<i) != 0 {
			return 0, &wireError{errnoInval, "block status for a context that was not negotiated, or for one twice"}
		}
		asked |= 1 << i
	}
	if cmd.Length == 0 {
		return 0, &wireError{errnoInval, "block status of no bytes"}
	}
	return asked, nil
}

// statusSize is the size of a reply with that many extents.
func (f format) statusSize(extents int) int {
	if f.extended {
		return extendedReplySize + 8 + 16*extents
	}
	return structuredReplySize + 4 + 8*extents
}

// blockStatus encodes the reply into the task's buffer, with one chunk for each context. room is scratch space for the
// extents.
func (t *task) blockStatus(room *[]backend.Extent) ([]byte, error) {
	reply := t.buffer.Head[:0]
	if t.longStatus() {
		reply = t.buffer.Data[:0]
	}
	for i, m := range t.conn.contexts {
		if t.contexts&(1<<i) == 0 {
			continue
		}
		extents, err := m.extents(t.conn, &t.command, t.command.extents(t.contexts), (*room)[:0])
		if err != nil {
			return nil, err
		}
		*room, reply = extents, t.appendStatus(reply, i, extents)
	}
	return reply, nil
}

// appendStatus appends the chunk of the i-th context (proto.md, NBD_REPLY_TYPE_BLOCK_STATUS and its _EXT):
// its id, then length and state of each extent.
func (t *task) appendStatus(reply []byte, i int, extents []backend.Extent) []byte {
	f := t.conn.format
	kind, size := replyBlockStatus, f.statusSize(len(extents))-structuredReplySize
	if f.extended {
		kind, size = replyBlockStatusExt, f.statusSize(len(extents))-extendedReplySize
	}
	b, p := f.chunk(reply, &t.command, kind, size, size, t.contexts>>i == 1)
	binary.BigEndian.PutUint32(p, uint32(i+1))
	p = p[4:]
	if f.extended {
		binary.BigEndian.PutUint32(p, uint32(len(extents)))
		p = p[4:]
	}
	for _, e := range extents {
		state := t.conn.contexts[i].state(t.conn, e)
		if f.extended {
			binary.BigEndian.PutUint64(p, uint64(e.Length))
			binary.BigEndian.PutUint64(p[8:], uint64(state))
			p = p[16:]
		} else {
			binary.BigEndian.PutUint32(p, uint32(e.Length))
			binary.BigEndian.PutUint32(p[4:], state)
			p = p[8:]
		}
	}
	return b
}
