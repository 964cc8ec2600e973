package target

import (
	"sync"

	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

// solicited has the tasks of a queue whose data was asked for with a ready-to-transfer PDU (R2T).
type solicited struct {
	mu      sync.Mutex // guards all below
	byTag   map[uint16]*task
	lastTag uint16
	// progress is the connection's clock when data last arrived, or when byTag last became non-empty.
	progress int64
	closed   bool
}

// add takes over a task that has a buffer, and returns the R2T for all its data.
func (s *solicited) add(t *task) (r2t *task) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.lastTag++; s.byTag[s.lastTag] != nil; s.lastTag++ {
	}
	r2t = newTask(t.queue, t.id)
	r2t.asksFor = (wire.Transfer{CommandID: t.id, Tag: s.lastTag, Len: t.payload})
	if s.closed {
		t.free()
		return r2t
	}
	t.voucher, t.buffer, t.Data = t.buffer.Postpone(), nil, nil
	if s.byTag == nil {
		s.byTag = map[uint16]*task{}
	}
	s.byTag[s.lastTag] = t
	if len(s.byTag) == 1 {
		s.progress = t.queue.Clock()
	}
	return r2t
}

func (s *solicited) find(tag uint16, clock int64) *task {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.progress = clock
	return s.byTag[tag]
}

func (s *solicited) remove(tag uint16) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byTag, tag)
}

func (s *solicited) isStalled(before int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byTag) > 0 && s.progress < before
}

// close frees the tasks, and those that are added later.
func (s *solicited) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.byTag {
		t.redeem()
		t.free()
	}
	s.byTag, s.closed = nil, true
}

// receive reads an H2CData, whose header is at the start of the input, and executes its command after the last one.
func (q *queue) receive(l wire.Layout) error {
	x := wire.DecodeTransfer(q.In.Bytes())
	t := q.solicited.find(x.Tag, q.Clock())
	switch {
	case t == nil:
		return wire.Fatalf(wire.InvalidHeader, wire.FieldTag, "the host sends data that was not asked for")
	case x.CommandID != t.id:
		return wire.Fatalf(wire.InvalidHeader, wire.FieldCommandID, "data for command %d has the id %d", t.id, x.CommandID)
	case x.Len != int64(l.DataLen) || x.Len == 0:
		return wire.Fatalf(wire.InvalidHeader, wire.FieldDataLen, "a PDU has %d bytes of data, and announces %d", l.DataLen, x.Len)
	case x.Offset != t.received || x.Offset+x.Len > t.payload:
		return wire.Fatalf(wire.OutOfRange, 0, "%d bytes at %d do not continue the %d of %d that have come", x.Len, x.Offset, t.received, t.payload)
	case l.Last != (x.Offset+x.Len == t.payload):
		return wire.Fatalf(wire.InvalidHeader, wire.FieldFlags, "the flag for the last data of a command is wrong")
	}
	q.In.Skip(l.DataAt)
	t.redeem()
	data, digest := t.Data[x.Offset:][:x.Len], t.frame[:l.Len-l.DataAt-l.DataLen]
	err := q.batch.flush()
	if err == nil {
		err = q.In.ReadFull(data)
	}
	if err == nil {
		err = q.In.ReadSmall(digest)
	}
	if err != nil {
		return err
	}
	t.received += x.Len
	if !wire.IsIntact(data, digest) {
		t.status = wire.TransportError
	}
	if !l.Last {
		return nil
	}
	q.solicited.remove(x.Tag)
	return q.execute(t)
}
