package target

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
	"github.com/opencurve/curve-nbd/volume"
)

// A session at another gateway has its own nexus at the owner's unit, under the names of its real ports. Reservations,
// unit attentions and resets thus treat it like a local session, and need no protocol between gateways. The session's
// own gateway checks access, and answers INQUIRY and REPORT LUNS.

// hello describes a session to the owner of a unit.
type hello struct {
	Initiator, InitiatorPort string
	Port                     scsi.Port
}

// request is a forwarded piece of a command, or a task management function.
//
//	0          1              2              6             10     14
//	| function | LUNs changed | expected out | expected in | from | CDB
type request struct {
	function                      iscsi.TaskFunction
	lunsChanged                   bool
	expectedOut, expectedIn, from int64
	cdb                           []byte
}

func (r request) append(b []byte) []byte {
	b = append(b, byte(r.function), 0)
	if r.lunsChanged {
		b[len(b)-1] = 1
	}
	for _, n := range [...]int64{r.expectedOut, r.expectedIn, r.from} {
		b = binary.BigEndian.AppendUint32(b, uint32(n))
	}
	return append(b, r.cdb...)
}

func decodeRequest(b []byte) (request, error) {
	const cdbAt = 14
	if len(b) < cdbAt || len(b) > cdbAt+iscsi.MaxCDB {
		return request{}, forward.ErrMalformed
	}
	number := func(at int) int64 { return int64(binary.BigEndian.Uint32(b[at:])) }
	return request{iscsi.TaskFunction(b[0]), b[1] != 0, number(2), number(6), number(10), b[cdbAt:]}, nil
}

// remoteSession implements multipath.RemoteSession and scsi.Target.
type remoteSession struct {
	hello
	unit  *unit
	nexus *scsi.Nexus
}

// Admit implements multipath.Front. The other gateway has checked the initiator's access.
func (u *unit) Admit(_ context.Context, described []byte) (multipath.RemoteSession, error) {
	g := &remoteSession{unit: u}
	if err := json.Unmarshal(described, &g.hello); err != nil {
		return nil, err
	}
	g.nexus = u.Attach(g.InitiatorPort, g.Port, g)
	return g, nil
}

func (g *remoteSession) Close() {
	over := make(chan struct{})
	g.unit.Detach(g.nexus, func() { close(over) })
	<-over
}

// LUNs is not needed, since the gateway of the session answers REPORT LUNS.
func (g *remoteSession) LUNs() []uint64 { return nil }

func (g *remoteSession) Units() (all []*scsi.Unit) {
	s := g.unit.server
	if t, found := s.directory.Target(g.Port.Device); found {
		seen, _ := t.Sees(g.Initiator)
		for _, r := range seen {
			if u, open := s.units.Find(unitKey{r.ID, r.ReadOnly}); open && u.path.Handle() != nil {
				all = append(all, u.Unit)
			}
		}
	}
	return all
}

// forwardedCommand implements multipath.ForwardedCommand.
type forwardedCommand struct {
	call            *multipath.Call
	unit            *unit
	command         scsi.Command
	cdb             [iscsi.MaxCDB]byte
	from, to, total int64
	began           time.Time
}

var forwardedCommands = sync.Pool{New: func() any { return new(forwardedCommand) }}

func (g *remoteSession) Command(call *multipath.Call, head []byte, out, in [][]byte) (multipath.ForwardedCommand, error) {
	r, err := decodeRequest(head)
	if err != nil {
		return nil, err
	} else if r.function != 0 {
		return &management{call: call, function: r.function, unit: g.unit.Unit, nexus: g.nexus}, nil
	}
	if r.lunsChanged {
		g.nexus.Notify(scsi.LUNsChanged)
	}
	if g.unit.NeedOf(r.cdb) == scsi.NeedsOwner {
		call.MarkIO()
	}
	v := forwardedCommands.Get().(*forwardedCommand)
	v.call, v.unit, v.from, v.to, v.began = call, g.unit, r.from, r.from+forward.Length(out)+forward.Length(in), volume.Now()
	c := &v.command
	c.CDB, c.Nexus, c.ExpectedOut, c.ExpectedIn, c.Done = append(v.cdb[:0], r.cdb...), g.nexus, r.expectedOut, r.expectedIn, v
	c.Out, c.In = append(c.Out, out...), append(c.In, in...)
	return v, nil
}

func (v *forwardedCommand) Plan() (span multipath.Span, planned bool) {
	v.total, span, planned = planPiece(v.unit.Unit, &v.command, v.from, v.to)
	return span, planned
}

func (v *forwardedCommand) Execute() {
	if v.unit.Execute(&v.command) {
		v.CommandDone(&v.command)
	}
}

func (v *forwardedCommand) Refuse(err error) { refuse(&v.command, err) }

func (v *forwardedCommand) CommandDone(c *scsi.Command) {
	v.unit.observe(c, v.began)
	v.call.Executed(c.Status != scsi.Good)
}

func (v *forwardedCommand) Result(b []byte) ([]byte, int64) {
	c := &v.command
	return c.AppendOutcome(binary.BigEndian.AppendUint32(b, uint32(v.total))), max(0, min(c.InLen-v.from, forward.Length(c.In)))
}

func (v *forwardedCommand) Free() {
	v.command.Reset()
	v.call, v.unit = nil, nil
	forwardedCommands.Put(v)
}
