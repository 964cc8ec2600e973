package target

import (
	"log/slog"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/iscsi"
)

// notice is a reply of one PDU to anything other than a SCSI command.
type notice struct {
	session *session
	pdu     header
	// window points into pdu, and is filled in when the PDU goes out.
	window *iscsi.Window
	// status says that the PDU takes a StatSN.
	status bool
	data   []byte
	// counted says that the notice answers an admitted request, and immediate that the request was immediate.
	counted, immediate bool
}

type header interface{ Encode(*iscsi.BHS) }

// newNotice returns a notice that takes a StatSN. The window must be that of pdu.
func newNotice(pdu header, window *iscsi.Window, data []byte) *notice {
	return &notice{pdu: pdu, window: window, status: true, data: data}
}

// appendTo implements reply.
func (n *notice) appendTo(o *sender) {
	if n.counted && !n.immediate {
		o.maxCmdSN.Add(1)
	}
	b := o.head()
	*n.window = o.window(n.status)
	n.pdu.Encode(b)
	o.headDone(b)
	o.data([][]byte{n.data}, 0, int64(len(n.data)))
}

// sent implements reply.
func (n *notice) sent() {
	if n.counted && n.immediate {
		n.session.immediates.Add(-1)
	}
}

// admit counts a request other than a SCSI command in the window. If serve is false, the request is already dealt with.
// Otherwise its answer must go through answering.
func (s *session) admit(p *pdu, cmdSN uint32) (serve bool, err error) {
	immediate := p.bhs.Immediate()
	due, err := s.inOrder(cmdSN, immediate)
	switch {
	case err != nil:
		return false, err
	case !due:
		return false, s.skip(p)
	case !s.enterWindow(immediate):
		return false, s.reject(p, iscsi.RejectImmediateCommand)
	}
	return true, nil
}

// answering makes n the answer of a request that was admitted.
func (s *session) answering(immediate bool, n *notice) *notice {
	n.session, n.counted, n.immediate = s, true, immediate
	return n
}

// newReject refuses a PDU, whose header it repeats (11.17).
func newReject(bhs *iscsi.BHS, reason iscsi.RejectReason) *notice {
	r := iscsi.Reject{Reason: reason, DataLength: iscsi.BHSSize}
	return newNotice(&r, &r.Window, slices.Clone(bhs[:]))
}

// complain logs a fault of the initiator. It logs at most one warning a second, so that no initiator can fill the log,
// and the rest at debug level.
func (s *session) complain(what string, args ...any) { s.note(slog.LevelWarn, what, args...) }

// note is complain with another level.
func (s *session) note(level slog.Level, what string, args ...any) {
	now := s.conn.Clock()
	if s.lastWarning != 0 && now-s.lastWarning < int64(time.Second) {
		level = slog.LevelDebug
	} else {
		s.lastWarning = now
	}
	s.server.log.Log(s.conn.ctx, level, what, args...)
}

// reject refuses a PDU and drops its data.
func (s *session) reject(p *pdu, reason iscsi.RejectReason) error {
	s.complain("PDU rejected", "initiator", s.initiator, "pdu", p.bhs.Opcode(), "reason", reason)
	n := newReject(p.bhs, reason)
	if err := s.skip(p); err != nil {
		return err
	}
	return s.answer(n, 2*iscsi.BHSSize)
}

// refuse rejects an invalid PDU. It does not count in the window: the initiator has to send another
// with the same CmdSN, unless it was immediate (7.3).
func (s *session) refuse(p *pdu, err error) error {
	reason := iscsi.RejectProtocolError
	if bad, ok := err.(*iscsi.PDUError); ok {
		reason = bad.Reason
	}
	s.complain("PDU refused", "initiator", s.initiator, "error", err)
	return s.reject(p, reason)
}
