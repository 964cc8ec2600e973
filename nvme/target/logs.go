package target

import (
	"bytes"
	"io"

	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

// page is the data of an admin command. A host may read past its end, and gets zeros there.
type page interface {
	io.ReaderAt
	Size() int64
}

func fixedPage(b []byte) page { return bytes.NewReader(b) }

// sendPage answers a task with a range of a page. It sends small pieces, because anybody may request a large range from
// a discovery controller and then not read it.
func (q *queue) sendPage(t *task, p page, offset, length int64) error {
	err := q.batch.flush()
	piece := make([]byte, min(length, 2*wire.PageSize))
	for sent := int64(0); sent < length && err == nil; sent += int64(len(piece)) {
		flags := byte(0)
		if length-sent <= int64(len(piece)) {
			piece, flags = piece[:length-sent], wire.FlagLast
		}
		n, _ := p.ReadAt(piece, offset+sent) // its only error is the end of the page
		clear(piece[n:])
		front := q.framing.AppendTransfer(nil, wire.C2HData, flags, wire.Transfer{CommandID: t.id, Offset: sent, Len: int64(len(piece))})
		err = q.Out.Write([][]byte{front, piece, q.framing.AppendDigest(nil, piece)})
	}
	t.out = nil
	if err != nil {
		return err
	}
	return q.batch.add(t)
}

func (q *queue) serveLog(t *task, c *wire.Command) error {
	offset, length := c.Qword(12), 4*(int64(c.Dword(10)>>16|c.Dword(11)<<16)+1)
	if length != c.DataLen() {
		t.status = wire.InvalidLength
	} else if p := q.controller.logPage(c); p == nil {
		t.status = wire.InvalidLogPage
	} else if offset > uint64(p.Size()) || offset%4 != 0 {
		t.status = wire.InvalidField
	} else {
		return q.sendPage(t, p, int64(offset), length)
	}
	return q.batch.add(t)
}

// logPage returns nil for a page that the controller does not have.
func (c *controller) logPage(command *wire.Command) page {
	const groupsOnly, retainEvent = 1 << 8, 1 << 15
	id, b := byte(command.Dword(10)), make([]byte, wire.PageSize)
	if c.isDiscovery() != (id == wire.LogDiscovery) {
		return nil
	}
	switch id {
	case wire.LogDiscovery:
		return c.discover()
	case wire.LogErrors: // no completion refers to an entry
	case wire.LogHealth:
		t, units := c.traffic.load(), func(bytes uint64) [2]uint64 { return [2]uint64{(bytes + 511_999) / 512_000} }
		b = wire.Append(nil, wire.Health{
			Spare: 100, UnitsRead: units(t.ReadBytes), UnitsWritten: units(t.WriteBytes), Reads: [2]uint64{t.Reads}, Writes: [2]uint64{t.Writes},
		})
	case wire.LogFirmware:
		b[0] = 1 // the active slot
		wire.PutText(b[8:16], firmware)
	case wire.LogChanged:
		copy(b, wire.Append(nil, c.events.takeChanged(command.Dword(10)&retainEvent != 0)))
	case wire.LogEffects:
		c.putEffects(b[:1024], b[1024:])
	case wire.LogANA:
		b = c.accessLog(command.Dword(10)&groupsOnly != 0)
	default:
		return nil
	}
	return fixedPage(b)
}

func (c *controller) putEffects(admin, io []byte) {
	const supported, changesBlocks = 1, 2
	for _, op := range []int{wire.OpGetLog, wire.OpIdentify, wire.OpAbort, wire.OpSetFeatures, wire.OpGetFeatures, wire.OpEvent, wire.OpKeepAlive} {
		admin[4*op] = supported
	}
	io[4*wire.OpFlush], io[4*wire.OpRead] = supported, supported
	io[4*wire.OpWrite], io[4*wire.OpWriteZeroes] = supported|changesBlocks, supported|changesBlocks
	if !c.server.gateway.Traits().NoTrim {
		io[4*wire.OpDataset] = supported | changesBlocks
	}
}

// maxAccessLog is the size that hosts compute for the ANA log, and may read in pieces.
const maxAccessLog = 40 << 10

// accessLog has one ANA group for each namespace, since each volume has an owner of its own.
func (c *controller) accessLog(groupsOnly bool) []byte {
	all := c.attached.all()
	b := wire.Append(make([]byte, 0, maxAccessLog), wire.ANAHeader{Changes: c.events.count(), Groups: uint16(len(all))})
	for _, a := range all {
		if group := (wire.ANAGroup{ID: a.id(), State: a.namespace.access()}); groupsOnly {
			b = wire.Append(b, group)
		} else {
			group.Namespaces = 1
			b = le.AppendUint32(wire.Append(b, group), a.id())
		}
	}
	return b[:maxAccessLog]
}
