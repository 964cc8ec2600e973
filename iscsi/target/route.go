package target

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// A command for a unit that another gateway owns is deferred: this gateway does not plan it, but takes its length from
// the PDU and collects its data piece by piece. The gateway that executes a piece plans it. A command whose unit moves
// away while it is under way continues in the same way. For this, task implements multipath.Command; remotesession.go
// has its counterpart at the owner.

// maxDeferred is the most data that any command moves.
const maxDeferred = 32 << 20

// plan plans a new command, or defers it. It returns false if the command is already complete.
func (t *task) plan() bool {
	c, l := &t.command, t.lun
	t.needs = l.unit.NeedOf(c.CDB)
	if t.needs == scsi.NeedsSession {
		return l.unit.Plan(c)
	}
	state := t.call.Begin(t.session.wanted, l.lane, t)
	if t.needs == scsi.NeedsOwner {
		t.call.MarkIO()
	}
	t.lunsChanged = l.lunsChanged.Load() && l.lunsChanged.Swap(false)
	if state == multipath.Owning || state == multipath.Standby {
		if planned := l.unit.Plan(c); planned || !t.call.Displaced() {
			return planned
		}
	}
	t.deferred, c.Status, c.Direction, c.Transfer = true, scsi.Good, scsi.DataIn, min(c.ExpectedIn+c.ExpectedOut, maxDeferred)
	if t.write {
		c.Direction = scsi.DataOut
	}
	return true
}

func spanOf(c *scsi.Command) multipath.Span {
	off, end := c.Changes()
	return multipath.Span{Off: off, End: end, Effect: c.Kind() != backend.OpRead}
}

// try executes a read or a write on the reader, unless it would have to wait.
func (t *task) try() bool {
	if t.deferred || t.needs != scsi.NeedsOwner || !t.call.TryEnter(spanOf(&t.command)) {
		return false
	}
	defer t.call.Leave()
	return t.lun.unit.Try(&t.command)
}

// run executes the present piece. If it returns false, the writer gets the task later.
func (t *task) run() bool {
	c := &t.command
	if t.need > maxPiece && !t.deferred {
		c.Cut(int64(t.from), int64(t.to-t.from), t.to < t.need)
	}
	switch {
	case t.needs == scsi.NeedsSession:
		return t.lun.unit.Execute(c)
	case t.deferred || !t.call.TryEnter(spanOf(c)):
		t.call.Route()
	case !t.lun.unit.Execute(c):
	case c.Status != scsi.Good && t.call.Displaced():
		t.CommandDone(c)
	default:
		t.call.Leave()
		return true
	}
	return false
}

// CommandDone implements scsi.Completer.
func (t *task) CommandDone(c *scsi.Command) {
	if t.needs == scsi.NeedsSession {
		t.Finish(multipath.Done)
	} else {
		t.call.Executed(c.Status == scsi.CheckCondition && !c.Aborted)
	}
}

// planPiece plans the piece of a command that covers the bytes from..to of its data. It returns the length of all the
// command's data.
func planPiece(u *scsi.Unit, c *scsi.Command, from, to int64) (total int64, _ multipath.Span, planned bool) {
	u.Unreported(c)
	if !u.Plan(c) {
		return 0, multipath.Span{}, false
	}
	total = c.Transfer
	if c.Direction == scsi.DataIn {
		total = min(total, c.ExpectedIn)
	}
	switch {
	case from == 0 && total <= to:
	case total > gateway.MaxBuffer && from < min(to, total) && from%gateway.MaxBuffer == 0 && (to >= total || to%gateway.MaxBuffer == 0):
		c.Cut(from, min(to, total)-from, to < total)
	default:
		c.Fail(scsi.IllegalRequest, scsi.InvalidFieldInIU)
		return 0, multipath.Span{}, false
	}
	return total, spanOf(c), true
}

// Plan implements multipath.Command.
func (t *task) Plan() (multipath.Span, bool) {
	total, span, planned := planPiece(t.lun.unit.Unit, &t.command, int64(t.from), int64(t.to))
	t.deferred = true
	if planned {
		t.need = uint32(total)
	}
	return span, planned
}

// Execute implements multipath.Command.
func (t *task) Execute() {
	switch c, u := &t.command, t.lun.unit; {
	case t.needs == scsi.NeedsSize && !u.Active():
		go t.reportSize()
	case t.needs == scsi.NeedsOwner && !u.Active():
		c.Fail(scsi.NotReady, scsi.NotReadyStandby)
		t.CommandDone(c)
	case u.Execute(c):
		t.CommandDone(c)
	}
}

// Refuse implements multipath.Command.
func (t *task) Refuse(err error) { refuse(&t.command, err) }

// refuse fails a command with a status that initiators neither retry nor treat as the failure of a path.
func refuse(c *scsi.Command, err error) {
	code := scsi.NoAccessRights
	if errors.Is(err, backend.ErrReadOnly) {
		code = scsi.WriteProtected
	}
	c.Fail(scsi.DataProtect, code)
}

func (t *task) reportSize() {
	c, u := &t.command, t.lun.unit
	if size, err := u.path.Size(t.session.wanted); err != nil {
		c.Status = scsi.Busy
	} else {
		u.Resized(size)
		if !u.Execute(c) {
			return
		}
	}
	t.CommandDone(c)
}

// NeedsOwner implements multipath.Command.
func (t *task) NeedsOwner() bool { return t.needs == scsi.NeedsOwner }

// Encode implements multipath.Command.
func (t *task) Encode(b []byte) (head []byte, out, in [][]byte) {
	c := &t.command
	r := request{lunsChanged: t.lunsChanged && t.from == 0, expectedOut: c.ExpectedOut, expectedIn: c.ExpectedIn, from: int64(t.from), cdb: c.CDB}
	return r.append(b), c.Out, c.In
}

// Decode implements multipath.Command.
func (t *task) Decode(result []byte, n int64) error {
	c := &t.command
	t.deferred = true
	if len(result) < 4 || t.lun.unit.SetOutcome(c, result[4:]) != nil || t.dataIn() > n {
		return forward.ErrMalformed
	}
	t.need = min(t.need, binary.BigEndian.Uint32(result))
	if c.Kind() == 0 {
		t.lun.nexus.Notify(scsi.PowerOnReset) // state that the command has set at the owner is lost if the unit moves here
	}
	return nil
}

// Finish implements multipath.Command.
func (t *task) Finish(o multipath.Outcome) {
	switch c := &t.command; o {
	case multipath.Doubtful:
		c.Fail(scsi.UnitAttention, scsi.AccessStateChanged)
	case multipath.Inaccessible:
		c.Fail(scsi.NotReady, scsi.NotReadyStandby)
	case multipath.Detached:
		c.Fail(scsi.IllegalRequest, scsi.UnitNotSupported)
	case multipath.Cancelled:
		c.Aborted, c.Status, c.InLen = true, scsi.Good, 0
	}
	t.session.writer.Finish(t)
}

// management is a task management function for a whole unit. It implements multipath.Command, and at the owner
// multipath.ForwardedCommand.
type management struct {
	call     *multipath.Call
	function iscsi.TaskFunction
	unit     *scsi.Unit
	nexus    *scsi.Nexus
	done     func()
}

// manage calls done when a function is complete wherever the unit is served.
func (s *session) manage(l *lun, function iscsi.TaskFunction, done func()) {
	m := &management{new(multipath.Call), function, l.unit.Unit, l.nexus, done}
	m.call.Begin(context.Background(), l.lane, m)
	m.call.Route()
}

func (m *management) Execute() {
	switch done := func() { m.call.Executed(false) }; m.function {
	case iscsi.AbortTaskSet:
		m.unit.AbortTaskSet(m.nexus, done)
	case iscsi.ClearTaskSet:
		m.unit.ClearTaskSet(m.nexus, done)
	default:
		m.unit.AbortTaskSet(m.nexus, func() {}) // the initiator's own commands get no answer
		m.unit.Reset(done)
	}
}

func (m *management) Encode(b []byte) (head []byte, out, in [][]byte) {
	return request{function: m.function}.append(b), nil, nil
}

func (m *management) Plan() (multipath.Span, bool)    { return multipath.Span{}, true }
func (m *management) Refuse(error)                    {}
func (m *management) NeedsOwner() bool                { return false }
func (m *management) Decode([]byte, int64) error      { return nil }
func (m *management) Finish(multipath.Outcome)        { m.done() }
func (m *management) Result(b []byte) ([]byte, int64) { return b, 0 }
func (m *management) Free()                           {}
