package scsi

import (
	"encoding/binary"
)

// snapshot is the state that is enforced.
func (u *Unit) snapshot() reservations {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.persist
}

// upToDate loads the stored state before a command reports it: an initiator with paths to
// several gateways may have changed it through another one. If that fails, an active unit
// reports what it enforces.
func upToDate(answer step) step {
	return func(u *Unit, c *Command) verdict {
		if _, err := u.reload(u.ctx); err != nil && !u.Active() {
			return c.fail(sense(AbortedCommand, InternalTargetFailure))
		}
		return answer(u, c)
	}
}

// answerPersist answers with the generation, a length, and data.
func answerPersist(c *Command, r *reservations, data []byte) verdict {
	b := binary.BigEndian.AppendUint32(nil, r.Generation)
	b = binary.BigEndian.AppendUint32(b, uint32(len(data)))
	return c.reply(append(b, data...))
}

func executeReadKeys(u *Unit, c *Command) verdict {
	r := u.snapshot()
	var b []byte
	for _, g := range r.Registrations {
		b = binary.BigEndian.AppendUint64(b, g.Key)
	}
	return answerPersist(c, &r, b)
}

func executeReadReservation(u *Unit, c *Command) verdict {
	r := u.snapshot()
	var b []byte
	if r.Type != noReservation {
		b = binary.BigEndian.AppendUint64(b, r.holderKey())
		b = append(b, 0, 0, 0, 0, 0, byte(r.Type), 0, 0)
	}
	return answerPersist(c, &r, b)
}

func executeReportCapabilities(u *Unit, c *Command) verdict {
	r := u.snapshot()
	const specificPorts, allPorts, durable = 0x08, 0x04, 0x01
	b := []byte{0, 8, specificPorts, 0x80, 0xea, 0x01, 0, 0}
	if !u.elsewhere {
		b[2] |= allPorts
	}
	if u.reservations.Durable() {
		b[2] |= durable
	}
	if r.Persist {
		b[3] |= 0x01 // PTPL_A
	}
	return c.reply(b)
}

func executeReadFullStatus(u *Unit, c *Command) verdict {
	r := u.snapshot()
	var b []byte
	for _, g := range r.Registrations {
		b = binary.BigEndian.AppendUint64(b, g.Key)
		b = append(b, 0, 0, 0, 0)
		if r.holds(g.Initiator, g.Port) {
			b = append(b, 0x01, byte(r.Type))
		} else {
			b = append(b, 0, 0)
		}
		b = append(b, 0, 0, 0, 0)
		b = binary.BigEndian.AppendUint16(b, g.Port)
		id := transportID(g.Initiator)
		b = binary.BigEndian.AppendUint32(b, uint32(len(id)))
		b = append(b, id...)
	}
	return answerPersist(c, &r, b)
}

// The parameter list of PERSISTENT RESERVE OUT (SPC-4, 6.16.3).
const (
	persistList     = 24
	persistSpecific = 0x08 // SPEC_I_PT, in byte 20
	persistAllPorts = 0x04 // ALL_TG_PT
	persistDurable  = 0x01 // APTPL
)

func decodePersistOut(_ *Unit, c *Command, _ uint64) *Sense {
	n := binary.BigEndian.Uint32(c.cdb[5:])
	if n < persistList || n > maxParameter {
		return sense(IllegalRequest, ParameterListLength)
	}
	switch c.op.action {
	case saReserve, saRelease, saPreempt, saPreemptAndAbort:
		if c.cdb[2]>>4 != 0 { // the scope is the unit
			return badCDB(2, 7)
		}
		if !reservationType(c.cdb[2] & 0x0f).valid() {
			return badCDB(2, 3)
		}
	}
	c.Direction, c.Transfer = DataOut, int64(n)
	return nil
}

// decodeServiceAction decodes the parameter list.
func (u *Unit) decodeServiceAction(c *Command) (*serviceAction, *Sense) {
	b := c.parameters()
	a := &serviceAction{
		code:      c.op.action,
		initiator: c.Nexus.initiator,
		port:      c.Nexus.port.ID,
		key:       binary.BigEndian.Uint64(b),
		actionKey: binary.BigEndian.Uint64(b[8:]),
		kind:      reservationType(c.cdb[2] & 0x0f),
	}
	if a.code == saRegisterAndMove {
		return a, u.decodeMove(a, b)
	}
	return a, u.decodeRegister(a, b)
}

func (u *Unit) decodeRegister(a *serviceAction, b []byte) *Sense {
	flags := b[20]
	registers := a.code == saRegister || a.code == saRegisterAndIgnore
	a.persist = flags&persistDurable != 0 && registers
	a.specific = flags&persistSpecific != 0
	switch {
	case a.persist && !u.reservations.Durable():
		return badData(20, 0)
	case a.specific && a.code != saRegister:
		return badData(20, 3)
	case !a.specific && len(b) != persistList:
		return sense(IllegalRequest, ParameterListLength)
	}
	if registers && flags&persistAllPorts != 0 {
		if u.elsewhere {
			return badData(20, 2)
		}
		for _, g := range u.allGroups() {
			a.ports = append(a.ports, g.Ports...)
		}
	}
	if !a.specific {
		return nil
	}
	if len(b) < persistList+4 || int(binary.BigEndian.Uint32(b[persistList:])) != len(b)-persistList-4 {
		return sense(IllegalRequest, ParameterListLength)
	}
	for at := persistList + 4; at < len(b); {
		name, n := parseTransportID(b[at:])
		if n == 0 || len(a.others) == maxRegistrations {
			return badData(at, noBit)
		}
		a.others = append(a.others, name)
		at += n
	}
	return nil
}

func (u *Unit) decodeMove(a *serviceAction, b []byte) *Sense {
	const unregister, durable = 0x02, 0x01
	a.unregister, a.persist = b[17]&unregister != 0, b[17]&durable != 0
	a.toPort = binary.BigEndian.Uint16(b[18:])
	if a.persist && !u.reservations.Durable() {
		return badData(17, 0)
	}
	if int(binary.BigEndian.Uint32(b[20:])) != len(b)-persistList {
		return sense(IllegalRequest, ParameterListLength)
	}
	name, n := parseTransportID(b[persistList:])
	if n == 0 {
		return badData(persistList, noBit)
	}
	groups := u.allGroups()
	if len(groups) > 0 && groupWith(groups, a.toPort) == nil || a.toPort == 0 {
		return badData(18, noBit)
	}
	a.toInitiator = name
	return nil
}

// A TransportID of iSCSI names an initiator port (SPC-4, 7.6.4.6): format and
// protocol, 1 reserved, the length of the rest, a name ended by NUL.
const (
	transportISCSIPort = 0x40 | 5
	transportHeader    = 4
	transportMinimum   = 20
)

func transportID(initiator string) []byte {
	n := max((len(initiator)+4)/4*4, transportMinimum)
	b := make([]byte, transportHeader+n)
	b[0] = transportISCSIPort
	binary.BigEndian.PutUint16(b[2:], uint16(n))
	copy(b[transportHeader:], initiator)
	return b
}

// parseTransportID returns the initiator port and the length of the TransportID, which is
// 0 for an invalid one.
func parseTransportID(b []byte) (initiator string, length int) {
	if len(b) < transportHeader || b[0] != transportISCSIPort {
		return "", 0
	}
	n := int(binary.BigEndian.Uint16(b[2:]))
	if n < transportMinimum || n%4 != 0 || len(b) < transportHeader+n {
		return "", 0
	}
	name := b[transportHeader:][:n]
	end := 0
	for end < len(name) && name[end] != 0 {
		if name[end] < 0x20 || name[end] > 0x7e { // printable ASCII, a superset of what iSCSI names allow
			return "", 0
		}
		end++
	}
	if end == 0 || end == len(name) || end > maxPortName {
		return "", 0
	}
	return string(name[:end]), transportHeader + n
}
