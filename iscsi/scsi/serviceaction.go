package scsi

import "slices"

// serviceAction is a decoded PERSISTENT RESERVE OUT.
type serviceAction struct {
	code      int
	initiator string
	port      uint16
	// key is the one that the nexus has registered; actionKey the one to register or to
	// preempt (SERVICE ACTION RESERVATION KEY).
	key, actionKey uint64
	kind           reservationType
	persist        bool
	// ports and others are the target ports (ALL_TG_PT) and initiator ports (SPEC_I_PT)
	// that a REGISTER also covers.
	ports  []uint16
	others []string
	// specific: SPEC_I_PT was set.
	specific bool
	// toInitiator and toPort get the reservation in a REGISTER AND MOVE; unregister says
	// that the nexus loses its own registration.
	toInitiator string
	toPort      uint16
	unregister  bool
}

// refusal is why a service action changed nothing: a conflict, or sense data.
type refusal struct {
	conflict bool
	sense    *Sense
}

var conflict = &refusal{conflict: true}

func refuse(s *Sense) *refusal { return &refusal{sense: s} }

// apply returns the state after a service action, or why the state stays as it is.
func (r reservations) apply(a *serviceAction) (reservations, *refusal) {
	at := r.find(a.initiator, a.port)
	switch a.code {
	case saRegister:
		// A nexus without a registration sends key 0.
		if at < 0 && a.key != 0 || at >= 0 && r.Registrations[at].Key != a.key {
			return r, conflict
		}
		if at >= 0 && a.specific {
			return r, refuse(badData(20, 3))
		}
		return r.register(a, at)
	case saRegisterAndIgnore:
		return r.register(a, at)
	}
	if at < 0 || r.Registrations[at].Key != a.key {
		return r, conflict
	}
	switch a.code {
	case saReserve:
		return r.applyReserve(a)
	case saRelease:
		return r.applyRelease(a)
	case saClear:
		next := r.free()
		next.Registrations = nil
		next.Generation++
		return next, nil
	case saPreempt, saPreemptAndAbort:
		return r.applyPreempt(a)
	default:
		return r.applyMove(a)
	}
}

// covers says whether a REGISTER changes a registration.
func (a *serviceAction) covers(g registration) bool {
	initiator := g.Initiator == a.initiator || slices.Contains(a.others, g.Initiator)
	return initiator && (g.Port == a.port || slices.Contains(a.ports, g.Port))
}

func (r reservations) register(a *serviceAction, at int) (reservations, *refusal) {
	if a.actionKey == 0 {
		if at < 0 {
			return r, nil // nothing to unregister
		}
		next := r.without(a.covers)
		next.Generation++
		next.Persist = a.persist
		return next, nil
	}
	next := r
	next.Registrations = slices.Clone(r.Registrations)
	for _, initiator := range append([]string{a.initiator}, a.others...) {
		for _, port := range append([]uint16{a.port}, a.ports...) {
			next.set(registration{Initiator: initiator, Port: port, Key: a.actionKey})
		}
	}
	if len(next.Registrations) > maxRegistrations {
		return r, refuse(sense(IllegalRequest, OutOfRegistrations))
	}
	next.Generation++
	next.Persist = a.persist
	return next, nil
}

// set registers a nexus. The slice must be the caller's own.
func (r *reservations) set(g registration) {
	if i := r.find(g.Initiator, g.Port); i >= 0 {
		r.Registrations[i] = g
		return
	}
	r.Registrations = append(r.Registrations, g)
}

func (r reservations) applyReserve(a *serviceAction) (reservations, *refusal) {
	switch {
	case r.Type == noReservation:
		return r.reserve(a.kind, a.initiator, a.port), nil
	case r.holds(a.initiator, a.port) && r.Type == a.kind:
		return r, nil
	}
	return r, conflict
}

func (r reservations) applyRelease(a *serviceAction) (reservations, *refusal) {
	switch {
	case !r.holds(a.initiator, a.port):
		return r, nil
	case r.Type != a.kind:
		return r, refuse(sense(IllegalRequest, InvalidRelease))
	}
	return r.free(), nil
}

// applyPreempt removes the registrations with a key and, where that is the key of
// the holder, takes the reservation over (SPC-4, 5.12.11.4).
func (r reservations) applyPreempt(a *serviceAction) (reservations, *refusal) {
	takes := r.Type != noReservation && !r.Type.allHold() && r.holderKey() == a.actionKey
	everybody := r.Type.allHold() && a.actionKey == 0
	if a.actionKey == 0 && !everybody {
		return r, refuse(badData(8, noBit))
	}
	matches := func(g registration) bool { return everybody || g.Key == a.actionKey }
	if !slices.ContainsFunc(r.Registrations, matches) {
		return r, conflict
	}
	next := r
	if takes || everybody {
		next = r.reserve(a.kind, a.initiator, a.port)
	}
	// A nexus that holds the reservation now stays registered. Any other may remove its own
	// registration by naming its own key.
	keeps := next.holds(a.initiator, a.port)
	next = next.without(func(g registration) bool {
		return matches(g) && !(keeps && g.Initiator == a.initiator && g.Port == a.port)
	})
	next.Generation++
	if a.code == saPreemptAndAbort {
		next.Aborts++
	}
	return next, nil
}

// applyMove registers another nexus and makes it the holder.
func (r reservations) applyMove(a *serviceAction) (reservations, *refusal) {
	switch {
	case r.Type == noReservation:
		return r, refuse(badCDB(1, 4)) // there is nothing to move
	case !r.holds(a.initiator, a.port), r.Type.allHold():
		return r, conflict
	case a.actionKey == 0:
		return r, refuse(badData(8, noBit))
	case a.toInitiator == a.initiator && a.toPort == a.port:
		return r, refuse(badData(24, noBit))
	}
	next := r
	next.Registrations = slices.Clone(r.Registrations)
	next.set(registration{Initiator: a.toInitiator, Port: a.toPort, Key: a.actionKey})
	if len(next.Registrations) > maxRegistrations {
		return r, refuse(sense(IllegalRequest, OutOfRegistrations))
	}
	next = next.reserve(r.Type, a.toInitiator, a.toPort)
	if a.unregister {
		next = next.without(func(g registration) bool { return g.Initiator == a.initiator && g.Port == a.port })
	}
	next.Generation++
	next.Persist = a.persist
	return next, nil
}
