package target

import (
	"math"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// serveIO begins an IO command. data is its in-capsule data, which is still in the input buffer.
func (q *queue) serveIO(t *task, c *wire.Command, data []byte) error {
	t.status = t.decode(c)
	if t.status != wire.Success || t.Op == 0 {
		return q.batch.add(t)
	}
	t.call, t.began, t.Wanted = &t.route, volume.Now(), q.Context()
	state := t.call.Begin(q.Context(), t.to.lane, t)
	t.call.MarkIO()
	switch {
	case state == multipath.Standby:
		t.namespace.Wanted()
		t.status = wire.Inaccessible
		return q.batch.add(t)
	case t.Op == backend.OpRead:
		return q.serveRead(t)
	case t.payload == int64(len(data)):
		t.Data = data
		return q.execute(t)
	case t.tryBuffer():
		return q.batch.add(q.solicited.add(t))
	}
	t.to.starved.add(t)
	return nil
}

// decode fills the request of an IO command. It leaves Op zero for a command that has nothing to do.
func (t *task) decode(c *wire.Command) wire.Status {
	switch c.Opcode() {
	case wire.OpRead:
		t.Op = backend.OpRead
	case wire.OpWrite:
		t.Op = backend.OpWrite
	case wire.OpFlush:
		t.Op = backend.OpFlush
	case wire.OpWriteZeroes:
		t.Op = backend.OpZero
		if c.Dword(12)&wire.Deallocate == 0 {
			t.Flags = backend.FlagNoHole
		}
	case wire.OpDataset:
		if t.queue.server.gateway.Traits().NoTrim {
			return wire.InvalidOpcode
		} else if c.Dword(11)&wire.DatasetDeallocate != 0 { // its other attributes are hints
			t.Op = backend.OpTrim
		}
	default:
		return wire.InvalidOpcode
	}
	t.to = t.queue.controller.attached.find(c.Namespace())
	switch {
	case t.to == nil:
		return wire.InvalidNamespace
	case t.Op.Changes() && t.to.unit.ReadOnly:
		return wire.WriteProtected
	}
	t.namespace, t.blockSize = t.to.namespace, t.to.blockSize
	return t.decodeLengths(c)
}

func (t *task) decodeLengths(c *wire.Command) wire.Status {
	needed, inRange := int64(0), true
	t.payload = c.DataLen()
	switch c.Opcode() {
	case wire.OpFlush:
	case wire.OpDataset: // Linux may send a longer list than it uses
		t.listLen = (int64(byte(c.Dword(10))) + 1) * wire.RangeSize
		needed = max(t.listLen, min(t.payload, wire.PageSize))
	default:
		t.Off, t.Len, inRange = t.bytes(c.Qword(10), uint64(uint16(c.Dword(12)))+1)
		if t.Op != backend.OpZero {
			needed = t.Len
		}
		if t.Op.Changes() && c.Dword(12)&wire.FUA != 0 {
			t.Flags |= backend.FlagFUA
		}
	}
	switch {
	case t.payload != needed:
		return wire.InvalidLength
	case !inRange || t.namespace.endsBefore(t.Off+t.Len):
		return wire.LBAOutOfRange
	}
	return wire.Success
}

// decodeRanges checks the list of a deallocation, and sets the request to a range that covers all of it.
func (t *task) decodeRanges() wire.Status {
	from, to := int64(math.MaxInt64), int64(0)
	for entry := range slices.Chunk(t.Data[:t.listLen], wire.RangeSize) {
		off, length, ok := t.bytes(wire.DecodeRange(entry))
		if !ok {
			return wire.LBAOutOfRange
		}
		from, to = min(from, off), max(to, off+length)
	}
	t.Off, t.Len = from, to-from
	return wire.Success
}

func (q *queue) serveRead(t *task) error {
	if t.Len <= maxCopied {
		t.Data = q.batch.spaceFor(t)
	} else {
		t.tryBuffer()
	}
	switch {
	case t.Data != nil && t.try():
		t.conclude()
		return q.batch.add(t)
	case t.buffer != nil || t.tryBuffer():
		q.writer.Begin()
		t.call.Route()
	default:
		t.to.starved.add(t)
	}
	return nil
}

// execute runs a change or a flush that has all its data.
func (q *queue) execute(t *task) error {
	if t.status == wire.Success && t.Op == backend.OpTrim {
		t.status = t.decodeRanges()
	}
	if t.status != wire.Success {
		return q.batch.add(t)
	}
	if t.try() {
		t.conclude()
		return q.batch.add(t)
	}
	if err := t.keepData(); err != nil {
		t.free()
		return err
	}
	if t.Op == backend.OpTrim {
		t.Data = t.Data[:t.listLen]
	}
	q.writer.Begin()
	t.call.Route()
	return nil
}
