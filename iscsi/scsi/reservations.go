package scsi

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/internal/strictjson"
)

// reservationType is the type of a persistent reservation (SPC-4, table 63).
type reservationType byte

// Types. "Registrants only" and "all registrants" give access to every registered nexus. With "all
// registrants" each of them is a holder, too.
const (
	noReservation                  reservationType = 0
	writeExclusive                 reservationType = 1
	exclusiveAccess                reservationType = 3
	writeExclusiveRegistrantsOnly  reservationType = 5
	exclusiveAccessRegistrantsOnly reservationType = 6
	writeExclusiveAllRegistrants   reservationType = 7
	exclusiveAccessAllRegistrants  reservationType = 8
)

func (t reservationType) valid() bool {
	return t == writeExclusive || t == exclusiveAccess || t >= writeExclusiveRegistrantsOnly && t <= exclusiveAccessAllRegistrants
}

func (t reservationType) exclusive() bool {
	return t == exclusiveAccess || t == exclusiveAccessRegistrantsOnly || t == exclusiveAccessAllRegistrants
}

func (t reservationType) forRegistrants() bool { return t >= writeExclusiveRegistrantsOnly }

func (t reservationType) allHold() bool {
	return t == writeExclusiveAllRegistrants || t == exclusiveAccessAllRegistrants
}

// registration is the key of one I_T nexus.
type registration struct {
	Initiator string `json:"initiator"`
	Port      uint16 `json:"port"`
	Key       uint64 `json:"key"`
}

// reservations is the state of the persistent reservations. Changes produce a new value and leave the old one intact, so
// a copy can be read without a lock.
type reservations struct {
	// Generation is PRgeneration.
	Generation    uint32         `json:"generation"`
	Registrations []registration `json:"registrations,omitempty"`
	// Type of the reservation, noReservation for none.
	Type reservationType `json:"type,omitempty"`
	// Initiator and Port are the holder, for the types that have one.
	Initiator string `json:"initiator,omitempty"`
	Port      uint16 `json:"port,omitempty"`
	// Persist is APTPL: the state outlives a loss of power.
	Persist bool `json:"persist,omitempty"`
	// Aborts counts the PREEMPT AND ABORT commands. A gateway that loads the state sees from it whether it must abort
	// the commands of the preempted nexuses.
	Aborts uint32 `json:"aborts,omitempty"`
	// Sanitize is not 0 from the start of a SANITIZE until its success. It is 2 if EXIT FAILURE MODE may make the unit
	// usable again, and otherwise 1. It is stored here because it must survive the same failures as the reservations.
	Sanitize byte `json:"sanitize,omitempty"`
}

// Bounds of what is stored.
const (
	maxRegistrations = 256
	maxPortName      = 255
	maxEncoded       = 256 << 10
)

// Encode returns the state as a store keeps it.
func (r reservations) Encode() []byte {
	b, err := json.Marshal(r)
	if err != nil {
		panic(err) // strings and numbers
	}
	return b
}

// decodeReservations is the inverse of Encode, and validates the state. Empty input is the state of a new unit.
func decodeReservations(b []byte) (reservations, error) {
	var r reservations
	if len(b) == 0 {
		return r, nil
	}
	if len(b) > maxEncoded {
		return r, fmt.Errorf("reservations of %d bytes: at most %d", len(b), maxEncoded)
	}
	if err := strictjson.Decode(b, &r); err != nil { // an unknown field might be a restriction
		return reservations{}, fmt.Errorf("reservations: %w", err)
	}
	if err := r.validate(); err != nil {
		return reservations{}, fmt.Errorf("reservations: %w", err)
	}
	return r, nil
}

func (r *reservations) validate() error {
	if len(r.Registrations) > maxRegistrations {
		return fmt.Errorf("%d registrations: at most %d", len(r.Registrations), maxRegistrations)
	}
	for i, reg := range r.Registrations {
		if reg.Initiator == "" || len(reg.Initiator) > maxPortName || reg.Key == 0 {
			return fmt.Errorf("registration of %q at port %d with key %#x", reg.Initiator, reg.Port, reg.Key)
		}
		if r.find(reg.Initiator, reg.Port) != i {
			return fmt.Errorf("%q is registered twice at port %d", reg.Initiator, reg.Port)
		}
	}
	if r.Sanitize > byte(sanitizeMayExit) {
		return fmt.Errorf("sanitize %d", r.Sanitize)
	}
	switch {
	case r.Type == noReservation && r.Initiator == "" && r.Port == 0:
		return nil
	case !r.Type.valid():
		return fmt.Errorf("type %d", r.Type)
	case r.Type.allHold() && r.Initiator == "" && r.Port == 0 && len(r.Registrations) > 0:
		return nil
	case !r.Type.allHold() && r.find(r.Initiator, r.Port) >= 0:
		return nil
	}
	return fmt.Errorf("type %d held by %q at port %d", r.Type, r.Initiator, r.Port)
}

// find returns the index of a nexus's registration, or -1.
func (r *reservations) find(initiator string, port uint16) int {
	return slices.IndexFunc(r.Registrations, func(g registration) bool {
		return g.Port == port && g.Initiator == initiator
	})
}

// holds says whether a nexus holds the reservation.
func (r *reservations) holds(initiator string, port uint16) bool {
	switch {
	case r.Type == noReservation:
		return false
	case r.Type.allHold():
		return r.find(initiator, port) >= 0
	}
	return r.Initiator == initiator && r.Port == port
}

// holderKey is the key that READ RESERVATION reports: 0 if all registrants hold the reservation.
func (r *reservations) holderKey() uint64 {
	if i := r.find(r.Initiator, r.Port); r.Type != noReservation && !r.Type.allHold() && i >= 0 {
		return r.Registrations[i].Key
	}
	return 0
}

// without returns the state without the registrations that drop selects. A reservation without a
// holder is released.
func (r reservations) without(drop func(registration) bool) reservations {
	r.Registrations = slices.DeleteFunc(slices.Clone(r.Registrations), drop)
	held := len(r.Registrations) > 0
	if !r.Type.allHold() {
		held = r.find(r.Initiator, r.Port) >= 0
	}
	if !held {
		r = r.free()
	}
	return r
}

func (r reservations) free() reservations {
	r.Type, r.Initiator, r.Port = noReservation, "", 0
	return r
}

// reserve makes a nexus the holder.
func (r reservations) reserve(t reservationType, initiator string, port uint16) reservations {
	r = r.free()
	r.Type = t
	if !t.allHold() {
		r.Initiator, r.Port = initiator, port
	}
	return r
}

// notice is a unit attention for a registered nexus.
type notice struct {
	initiator string
	port      uint16
	code      Code
	// aborted says that its commands are aborted, too.
	aborted bool
}

// notices returns the unit attentions for the registrants of r when the state becomes next. The nexus that has requested
// the change, if it is known, gets none. The result depends only on the two states, so a gateway can notify its
// initiators of a change that was made through another one.
func (r *reservations) notices(next *reservations, initiator string, port uint16) (all []notice) {
	freed := next.Type == noReservation && r.Type.forRegistrants()
	changed := next.Type != noReservation && r.Type != noReservation && next.Type != r.Type
	for _, g := range r.Registrations {
		n := notice{initiator: g.Initiator, port: g.Port}
		switch {
		case g.Initiator == initiator && g.Port == port:
			continue
		case next.find(g.Initiator, g.Port) < 0 && len(next.Registrations) == 0 && next.Aborts == r.Aborts:
			n.code = ReservationsPreempted
		case next.find(g.Initiator, g.Port) < 0:
			n.code = RegistrationsPreempted
			n.aborted = next.Aborts != r.Aborts
		case freed || changed:
			n.code = ReservationsReleased
		default:
			continue
		}
		all = append(all, n)
	}
	return all
}
