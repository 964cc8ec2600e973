package target

import (
	"errors"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// nopOut answers a ping with its data, or notes the answer to one of ours (11.18).
func (s *session) nopOut(p *pdu) error {
	var n iscsi.NopOut
	if err := n.Decode(p.bhs); err != nil {
		return s.refuse(p, err)
	}
	if n.InitiatorTaskTag == iscsi.ReservedTag {
		// It wants no answer, and does not count in the window.
		s.mu.Lock()
		s.answers = s.answers || n.TargetTransferTag != iscsi.ReservedTag
		proves := s.probe != 0 && n.TargetTransferTag == s.probe
		if proves {
			s.probe = 0
		}
		s.mu.Unlock()
		if proves {
			s.host.Pong()
		}
		return s.skip(p)
	}
	serve, err := s.admit(p, n.CmdSN)
	if !serve {
		return err
	}
	data := make([]byte, p.size)
	if p.buffered() {
		copy(data, p.data)
	} else if err := s.receive(p, [][]byte{data}, 0); err != nil {
		return err
	}
	data = data[:min(len(data), int(s.sender.maxData))]
	reply := iscsi.NopIn{
		DataLength: len(data), LUN: n.LUN,
		InitiatorTaskTag: n.InitiatorTaskTag, TargetTransferTag: iscsi.ReservedTag,
	}
	answer := newNotice(&reply, &reply.Window, data)
	return s.answer(s.answering(n.Immediate, answer), iscsi.BHSSize+len(data))
}

// answerTimes is how many KeepAlive periods an initiator may take to answer a ping. The session of a machine that is
// paused for a minute, for migration or debugging, thus survives.
const answerTimes = 4

// keepAlive pings an initiator that has been silent for long, and disconnects it if it does not answer. Some initiators,
// such as iPXE, never answer pings, and may wait in a boot menu for an hour. So an initiator that has ignored a ping but
// kept sending commands is not pinged again. TCP keep-alive ends its connection when its machine is gone; if it hangs on
// a live machine, its session lasts until it logs in again.
func (s *session) keepAlive(clock int64) {
	limit := int64(s.server.opts.KeepAlive)
	heard := s.conn.heard.Load()
	s.mu.Lock()
	pinged := s.pinged
	if heard >= pinged { // the clock is coarse: an answer may come within one tick
		s.ignores = s.ignores || pinged != 0 && heard > pinged
		pinged, s.pinged = 0, 0
	}
	ask := pinged == 0 && clock-heard > limit && (s.answers || !s.ignores)
	if ask {
		s.pinged = clock
	}
	owed := false
	for _, t := range s.tasks {
		since := t.awaited.Load()
		owed = owed || since != 0 && clock-since > int64(s.server.opts.StallTimeout)
	}
	s.mu.Unlock()
	switch {
	case owed:
		s.conn.Cut("does not send the data of a write")
	case pinged != 0 && clock-pinged > answerTimes*limit:
		s.conn.Cut("does not answer")
	case ask && s.discovery: // discovery sessions have no pings (4.3)
		s.conn.Cut("discovery session is idle")
	case ask:
		s.post(s.ping(new(uint32)))
	}
}

// ping returns a NOP-In that asks for an answer. It stores the PDU's new transfer tag in tag. The PDU takes no StatSN
// (11.19.3).
func (s *session) ping(tag *uint32) *notice {
	s.mu.Lock()
	defer s.mu.Unlock()
	*tag = s.nextTransferTag()
	n := iscsi.NopIn{InitiatorTaskTag: iscsi.ReservedTag, TargetTransferTag: *tag}
	return &notice{pdu: &n, window: &n.Window}
}

// askLogout asks the initiator to log out, as the target is going away (11.9.1).
func (s *session) askLogout() {
	s.wasAsked.Store(true)
	a := iscsi.AsyncMessage{Event: iscsi.AsyncLogoutRequested, Parameter3: 1}
	s.post(newNotice(&a, &a.Window, nil))
}

// lunsEvent returns an asynchronous message that the list of units has changed (11.9.1, event 0). Initiators that ignore
// it get the unit attention.
func (s *session) lunsEvent() *notice {
	code := scsi.LUNsChanged
	sense := []byte{0, 18, 0x70, 0, byte(scsi.UnitAttention), 0, 0, 0, 0, 10, 0, 0, 0, 0, byte(code >> 8), byte(code), 0, 0, 0, 0}
	a := iscsi.AsyncMessage{Event: iscsi.AsyncScsiEvent, DataLength: len(sense)}
	return newNotice(&a, &a.Window, sense)
}

// logoutRequest ends the session (11.14). It is answered when no command is in execution.
func (s *session) logoutRequest(p *pdu) error {
	var l iscsi.LogoutRequest
	if err := l.Decode(p.bhs); err != nil {
		return s.refuse(p, err)
	}
	if l.Reason > iscsi.LogoutRecovery {
		return s.reject(p, iscsi.RejectInvalidField)
	}
	serve, err := s.admit(p, l.CmdSN)
	if !serve {
		return err
	}
	result := iscsi.LogoutDone
	switch {
	case l.Reason == iscsi.LogoutRecovery:
		result = iscsi.LogoutRecoveryNotSupported
	case l.Reason == iscsi.LogoutConnection && l.CID != s.cid:
		result = iscsi.LogoutCIDNotFound
	}
	if result != iscsi.LogoutDone {
		return s.answer(s.answering(l.Immediate, logoutAnswer(&l, result)), iscsi.BHSSize)
	}
	s.logout = &l
	return errOver
}

func logoutAnswer(l *iscsi.LogoutRequest, result iscsi.LogoutResult) *notice {
	r := iscsi.LogoutResponse{Result: result, InitiatorTaskTag: l.InitiatorTaskTag}
	return newNotice(&r, &r.Window, nil)
}

// answerLogout sends the last PDU of a session.
func (s *session) answerLogout() {
	_ = s.sender.send([]reply{logoutAnswer(s.logout, iscsi.LogoutDone)})
}

// exchange is a text request that takes several PDUs, in either direction (11.10).
type exchange struct {
	in  *iscsi.TextBuffer
	out []byte // what was not sent yet
	tag uint32 // the transfer tag with which the initiator continues, or 0
}

var errText = errors.New("text exchange out of order")

// textRequest serves a Text Request: SendTargets, and keys that may be declared again.
func (s *session) textRequest(p *pdu) error {
	var r iscsi.TextRequest
	if err := r.Decode(p.bhs); err != nil {
		return s.refuse(p, err)
	}
	if !p.buffered() { // no valid text is longer than bufferedData
		return s.reject(p, iscsi.RejectOutOfResources)
	}
	if due, err := s.inOrder(r.CmdSN, r.Immediate); !due {
		return err
	}
	answer, err := s.exchangeText(&r, p.data)
	if err != nil {
		s.exchange = exchange{}
		return s.refuse(p, err)
	}
	if !s.enterWindow(r.Immediate) {
		return s.reject(p, iscsi.RejectImmediateCommand)
	}
	return s.answer(s.answering(r.Immediate, answer), iscsi.BHSSize+len(answer.data))
}

func (s *session) exchangeText(r *iscsi.TextRequest, text []byte) (*notice, error) {
	x := &s.exchange
	switch {
	case r.TargetTransferTag == iscsi.ReservedTag: // a new exchange ends an old one (11.10.4)
		*x = exchange{in: iscsi.NewTextBuffer(iscsi.DefaultTextLimits)}
	case x.in == nil || r.TargetTransferTag != x.tag:
		return nil, errText
	}
	if len(x.out) > 0 {
		if len(text) > 0 {
			return nil, errText
		}
		return s.textAnswer(r), nil
	}
	if err := x.in.Add(text); err != nil {
		return nil, err
	}
	if !r.Continue {
		pairs, err := x.in.Pairs()
		if err != nil {
			return nil, err
		}
		answers, err := s.negotiation.Receive(iscsi.PhaseFullFeature, pairs)
		if err != nil {
			return nil, err
		}
		x.out = iscsi.AppendText(nil, answers...)
		if which, asked := s.negotiation.SendTargets(); asked {
			x.out = iscsi.AppendTargets(x.out, s.sendTargets(which))
		}
		s.renegotiated()
	}
	return s.textAnswer(r), nil
}

// renegotiated applies what the initiator has declared again.
func (s *session) renegotiated() {
	if p, err := s.negotiation.Parameters(); err == nil {
		s.conn.Out.Lock()
		s.sender.maxData = p.MaxSendDataSegmentLength
		s.conn.Out.Unlock()
	}
}

// textAnswer returns the next part of the answer, with the tag for continuing if it is not the last.
func (s *session) textAnswer(r *iscsi.TextRequest) *notice {
	x := &s.exchange
	data, rest := iscsi.CutText(x.out, int(s.sender.maxData))
	x.out = rest
	answer := iscsi.TextResponse{
		Final: r.Final && len(rest) == 0, Continue: len(rest) > 0, DataLength: len(data),
		LUN: r.LUN, InitiatorTaskTag: r.InitiatorTaskTag, TargetTransferTag: iscsi.ReservedTag,
	}
	if answer.Final {
		*x = exchange{}
	} else {
		x.tag++
		answer.TargetTransferTag = x.tag
	}
	return newNotice(&answer, &answer.Window, data)
}

// sendTargets answers SendTargets (appendix C). A discovery session gets all targets that the initiator may use, and a
// normal session only its own.
func (s *session) sendTargets(which string) []iscsi.DiscoveredTarget {
	var portals []iscsi.Portal
	for _, p := range s.server.node.Portals.List(s.conn.ctx, s.conn.Socket.LocalAddr()) {
		portals = append(portals, iscsi.Portal{Host: p.Host, Port: p.Port, Group: p.Group})
	}
	if !s.discovery {
		if name, err := iscsi.ParseName(which); which != "" && (err != nil || name != s.target) {
			return nil
		}
		return []iscsi.DiscoveredTarget{{Name: s.target, Portals: portals}}
	}
	name, _ := iscsi.ParseName(which)
	var found []iscsi.DiscoveredTarget
	for _, t := range s.server.directory.Targets() {
		if which != iscsi.SendTargetsAll && t.Name != name {
			continue
		}
		if _, allowed := t.Sees(s.initiator); allowed && !t.IsSubsystem() {
			found = append(found, iscsi.DiscoveredTarget{Name: t.Name, Portals: portals})
		}
	}
	slices.SortFunc(found, func(a, b iscsi.DiscoveredTarget) int { return strings.Compare(a.Name, b.Name) })
	return found
}
