package target

import (
	"encoding/binary"

	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// appendTo implements reply. It appends the answer of a command (11.4, 11.7), with data and status in one PDU if
// possible.
func (t *task) appendTo(o *sender) {
	c := &t.command
	if t.more() {
		t.appendData(o, t.dataIn())
		return
	}
	o.session.unregister(t)
	if !t.immediate {
		o.maxCmdSN.Add(1)
	}
	if c.Unanswered() {
		return
	}
	n := t.dataIn()
	switch {
	case n > 0 && t.frame != nil && n <= int64(min(o.maxData, o.session.params.MaxBurstLength)):
		t.appendFrame(o, n)
	case n > 0:
		t.appendData(o, n)
		if c.Status != scsi.Good {
			t.appendResponse(o, t.dataSN)
		}
	case t.write:
		t.appendResponse(o, t.r2ts)
	default:
		t.appendResponse(o, t.dataSN)
	}
}

// expectedIn is how many bytes the initiator expects to read. No command moves data both ways.
func (t *task) expectedIn() uint32 {
	if t.read && !t.write {
		return t.expected
	}
	return 0
}

// dataIn is how many bytes of the present piece are sent.
func (t *task) dataIn() int64 {
	n := min(t.command.InLen, int64(t.expectedIn()))
	if t.to == 0 {
		return n
	}
	return max(0, min(n, int64(t.to))-int64(t.from))
}

// residual compares what the command has moved, or would have, with what the initiator expected.
func (t *task) residual() iscsi.Residual {
	c := &t.command
	switch {
	case t.write && c.Direction == scsi.DataOut && (c.Status == scsi.Good || t.expected < uint32(c.Asked)):
		return iscsi.ResidualOf(t.expected, uint64(c.Asked))
	case t.write:
		return iscsi.ResidualOf(t.expected, uint64(c.Before))
	}
	if c.Direction == scsi.DataOut { // the command needs data, but the PDU announces none
		return iscsi.ResidualOf(t.expectedIn(), uint64(c.Asked))
	}
	return iscsi.ResidualOf(t.expectedIn(), uint64(max(c.InLen, c.Before)))
}

// appendFrame answers a small read whose data is already in its frame.
func (t *task) appendFrame(o *sender, n int64) {
	d := o.session.digests
	bhs := (*iscsi.BHS)(t.frame[:iscsi.BHSSize])
	last := t.lastData(o, 0, uint32(n), 0)
	last.Encode(bhs)
	size := d.headerSize()
	if d.header {
		iscsi.PutDigest(t.frame[iscsi.BHSSize:], iscsi.HeaderDigest(bhs, nil))
	}
	end := size + iscsi.Padded(int(n))
	clear(t.frame[size+int(n) : end])
	if d.data {
		iscsi.PutDigest(t.frame[end:], iscsi.DataDigestOf(t.frame[size:end]))
		end += iscsi.DigestSize
	}
	o.add(t.frame[:end])
}

// lastData is the Data-In PDU that carries the status too.
func (t *task) lastData(o *sender, off, n, sn uint32) iscsi.DataIn {
	return iscsi.DataIn{
		Final: true, HasStatus: true, Status: byte(t.command.Status),
		DataLength: int(n), InitiatorTaskTag: t.itt, TargetTransferTag: iscsi.ReservedTag,
		Window: o.window(true), DataSN: sn, BufferOffset: off, Residual: t.residual(),
	}
}

// appendData sends n bytes in as many PDUs as necessary. No PDU is longer than the initiator accepts, and no sequence is
// longer than MaxBurstLength.
func (t *task) appendData(o *sender, n int64) {
	burst, from := int64(o.session.params.MaxBurstLength), int64(t.from)
	for off, end := from, from+n; off < end; t.dataSN++ {
		part := min(end-off, int64(o.maxData), burst-off%burst)
		last := off+part == end && !t.more()
		b := o.head()
		d := iscsi.DataIn{
			Final:      last || (off+part)%burst == 0,
			DataLength: int(part), InitiatorTaskTag: t.itt, TargetTransferTag: iscsi.ReservedTag,
			Window: o.window(false), DataSN: t.dataSN, BufferOffset: uint32(off),
		}
		d.StatSN = 0 // reserved without status
		if last && t.command.Status == scsi.Good {
			d = t.lastData(o, uint32(off), uint32(part), t.dataSN)
		}
		d.Encode(b)
		o.headDone(b)
		o.data(t.command.In, off-from, part)
		off += part
	}
}

// appendResponse sends a SCSI Response, whose only data is the sense data.
func (t *task) appendResponse(o *sender, dataSN uint32) {
	c := &t.command
	sense := c.Sense()
	n := 0
	if len(sense) > 0 {
		n = 2 + len(sense)
	}
	r := iscsi.ScsiResponse{
		Response: iscsi.CommandCompleted, Status: byte(c.Status), DataLength: n,
		InitiatorTaskTag: t.itt, Window: o.window(true), ExpDataSN: dataSN,
		Residual: t.residual(),
	}
	b := o.head()
	r.Encode(b)
	o.headDone(b)
	if n > 0 {
		data := o.alloc(n)
		binary.BigEndian.PutUint16(data, uint16(len(sense)))
		copy(data[2:], sense)
		o.data([][]byte{data}, 0, int64(n))
	}
}
