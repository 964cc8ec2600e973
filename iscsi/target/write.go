package target

import (
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// Additional sense codes for wrong data of a write (11.4.7.2).
const (
	codeUnsolicited     scsi.Code = 0x0c0c
	codeIncorrectAmount scsi.Code = 0x0c0d
)

// startWrite receives the immediate data of a write command. If planned is false, the command already has its status,
// and its data is discarded.
func (s *session) startWrite(t *task, p *pdu, c *iscsi.ScsiCommand, planned bool) error {
	t.refused = !planned
	if planned && t.command.Direction == scsi.DataOut {
		t.need = uint32(t.command.Transfer)
		t.to = t.need
	}
	// Unsolicited data is the immediate data and, if the F bit is clear, further Data-Out PDUs, up to FirstBurstLength
	// in total.
	t.end, t.tag = uint32(p.size), iscsi.ReservedTag
	if !c.Final {
		if s.params.InitialR2T {
			return s.faulty(t, p, codeUnsolicited)
		}
		t.end = min(s.params.FirstBurstLength, t.expected)
	}
	if !s.params.ImmediateData && p.size > 0 || uint32(p.size) > s.params.FirstBurstLength {
		return s.faulty(t, p, codeUnsolicited)
	}
	if c.Final && planned && p.buffered() && uint32(p.size) >= t.need && t.need > 0 {
		t.command.Out = append(t.command.Out, p.data[:t.need])
		if t.try() {
			t.command.Out = t.command.Out[:0]
			return s.answer(t, iscsi.BHSSize)
		}
		t.command.Out = t.command.Out[:0]
	}
	if planned && !s.roomFor(t) {
		t.command.Status, t.refused = scsi.TaskSetFull, true
	}
	if t.refused {
		t.need, t.to, t.room = 0, 0, 0
	}
	if err := s.storeData(t, p); err != nil {
		t.free()
		return err
	}
	if c.Final {
		return s.afterData(t)
	}
	t.await()
	s.register(t, phaseUnsolicited)
	return nil
}

// await records that more data is expected from now on, for the stall timeout.
func (t *task) await() { t.awaited.Store(t.session.conn.Clock()) }

// roomFor gets memory for the first piece of the payload, or at least for the unsolicited data.
func (s *session) roomFor(t *task) bool {
	if t.getPiece(&t.command.Out) {
		return true
	}
	first := min(t.end, t.need)
	if first == 0 {
		return true
	}
	// Round up to whole blocks, because every slice but the last must be a multiple of the block size.
	t.room = min((first+4095)&^4095, t.need)
	return t.getRoom(&t.command.Out, int64(t.room)) || t.getSpill(&t.command.Out, int64(t.room), maxUnasked)
}

// storeData puts the data of a PDU into the task's memory, or discards it.
func (s *session) storeData(t *task, p *pdu) error {
	off := int64(t.received)
	t.received += uint32(p.size)
	if t.refused || off >= int64(t.need) {
		return s.skip(p)
	}
	off -= int64(t.from)
	if !p.buffered() {
		return s.receive(p, t.command.Out, off)
	}
	place(p, t.command.Out, off)
	return nil
}

// afterData continues a write after a sequence of its data is complete.
func (s *session) afterData(t *task) error {
	switch {
	case t.refused:
		s.unregister(t)
		return s.answer(t, iscsi.BHSSize)
	case t.received >= t.to:
		return s.execute(t)
	case t.room < t.to:
		return s.starve(t)
	}
	s.register(t, phaseSolicited)
	s.mu.Lock()
	r := t.nextR2T()
	s.mu.Unlock()
	return s.answer(r, iscsi.BHSSize)
}

// nextR2T returns the R2T for the next sequence of data. The caller holds session.mu.
func (t *task) nextR2T() *notice {
	s := t.session
	t.tag = s.nextTransferTag()
	n := min(s.params.MaxBurstLength, t.to-t.received)
	t.end, t.dataSN = t.received+n, 0
	t.await()
	r := iscsi.R2T{
		LUN: t.field, InitiatorTaskTag: t.itt, TargetTransferTag: t.tag,
		R2TSN: t.r2ts, BufferOffset: t.received, DesiredLength: n,
	}
	t.r2ts++
	return &notice{pdu: &r, window: &r.Window}
}

// dataOut serves a Data-Out PDU.
func (s *session) dataOut(p *pdu) error {
	var d iscsi.DataOut
	if err := d.Decode(p.bhs); err != nil {
		return s.refuse(p, err)
	}
	s.mu.Lock()
	t := s.tasks[d.InitiatorTaskTag]
	wanted := t != nil && (t.phase == phaseUnsolicited || t.phase == phaseSolicited) && t.tag == d.TargetTransferTag
	s.mu.Unlock()
	if !wanted { // its command was aborted or has failed
		return s.skip(p)
	}
	switch {
	case d.DataSN != t.dataSN, d.BufferOffset != t.received:
		return s.faulty(t, p, codeIncorrectAmount)
	case d.End() > uint64(t.end):
		return s.faulty(t, p, codeIncorrectAmount)
	case d.Final && t.phase == phaseSolicited && d.End() < uint64(t.end):
		return s.faulty(t, p, codeIncorrectAmount)
	}
	t.dataSN++
	if err := s.storeData(t, p); err != nil {
		return err
	}
	if !d.Final {
		t.await()
		return nil
	}
	t.awaited.Store(0)
	return s.afterData(t)
}

// faulty ends a command whose data breaks the protocol. Its further data is discarded.
func (s *session) faulty(t *task, p *pdu, code scsi.Code) error {
	if !t.refused {
		t.command.Fail(scsi.AbortedCommand, code)
	}
	s.unregister(t)
	s.complain("an initiator sends data that was not agreed on", "initiator", s.initiator, "target", s.target, "code", code)
	if err := s.skip(p); err != nil {
		t.free()
		return err
	}
	return s.answer(t, iscsi.BHSSize)
}

// unregister removes a task from the table just before its answer. Further data for it is discarded, and the initiator
// may reuse its tag once it has the answer.
func (s *session) unregister(t *task) {
	if t.phase == phaseNew {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.tasks, t.itt)
	t.phase = phaseNew
}

// nextTransferTag returns a new target transfer tag. The caller holds s.mu.
func (s *session) nextTransferTag() uint32 {
	s.transfer++
	if s.transfer == iscsi.ReservedTag {
		s.transfer = 1
	}
	return s.transfer
}
