package scsi

import (
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// A PERSISTENT RESERVE OUT has three steps: the new state is stored, this unit enforces it, and the gateway that owns
// the volume enforces it (Options.Enforced). If the last step takes too long, the command ends with BUSY, although the
// change stays stored and will be enforced. The initiator then retries the command, and the retry must not fail just
// because the change was already made; see reservations.includes.

const (
	// reserveTimeout bounds a PERSISTENT RESERVE OUT. mpathpersist waits for 2 s, others
	// for 30 s and more.
	reserveTimeout = 1500 * time.Millisecond
	// enforcedEvery is how often Options.Enforced is asked.
	enforcedEvery = 20 * time.Millisecond
)

func executePersistOut(u *Unit, c *Command) verdict {
	a, s := u.decodeServiceAction(c)
	if s != nil {
		return c.fail(s)
	}
	ctx, cancel := context.WithTimeout(u.ctx, reserveTimeout)
	defer cancel()
	r, err := u.changeReservations(ctx, a, c.Nexus)
	switch {
	case err != nil && ctx.Err() == nil:
		return c.fail(sense(AbortedCommand, InternalTargetFailure))
	case err != nil:
		c.Status = Busy
	case r.refused != nil && r.refused.conflict:
		c.Status = ReservationConflict
	case r.refused != nil:
		return c.fail(r.refused.sense)
	case !u.awaitEnforced(ctx, c, r.version):
		c.Status = Busy
	default:
		u.confirmed(a, c.Nexus)
	}
	return done
}

// changeReservations stores what a service action changes, and enforces it here.
func (u *Unit) changeReservations(ctx context.Context, a *serviceAction, by *Nexus) (change, error) {
	u.changing.Lock()
	defer u.changing.Unlock()
	repeated := by.unconfirmed != nil && reflect.DeepEqual(by.unconfirmed, a)
	by.unconfirmed = a
	s, err := u.storeChange(ctx, func(r reservations) (reservations, *refusal) {
		if repeated && r.includes(a) {
			return r, nil
		}
		return r.apply(a)
	})
	if err != nil {
		return s, err // the change may be stored or not
	}
	u.enforce(s.before, nil) // another gateway may have changed it
	if s.refused != nil {
		by.unconfirmed = nil
		return s, nil
	}
	u.enforce(s.after, by)
	return s, nil
}

// awaitEnforced waits until the change of a command is enforced; false if that takes too
// long or the command is aborted. Enforcing may need u.changing, which must be free.
func (u *Unit) awaitEnforced(ctx context.Context, c *Command, version uint64) bool {
	for !c.aborted() {
		over := c.op.action != saPreemptAndAbort || u.aborting.Load() == 0
		if over && u.enforced(ctx, version) {
			return true
		}
		if !waits.Sleep(ctx, enforcedEvery) {
			return false
		}
	}
	return false
}

// confirmed records that the initiator is being told of the success of its service action, so no retry is expected.
func (u *Unit) confirmed(a *serviceAction, by *Nexus) {
	u.changing.Lock()
	defer u.changing.Unlock()
	if by.unconfirmed == a {
		by.unconfirmed = nil
	}
}

// includes reports whether the state already shows the result of a service action. It covers the actions that would fail
// if they were applied twice; RESERVE and RELEASE would not.
func (r *reservations) includes(a *serviceAction) bool {
	at := r.find(a.initiator, a.port)
	switch a.code {
	case saRegister, saRegisterAndIgnore:
		return r.keyAt(at) == a.actionKey
	case saClear:
		return at < 0
	case saPreempt, saPreemptAndAbort:
		if a.actionKey == 0 { // all registrants
			return r.keyAt(at) == a.key && r.Type == a.kind && r.holds(a.initiator, a.port)
		}
		self := a.actionKey == a.key && at < 0 // it may have removed its own registration
		return (self || r.keyAt(at) == a.key) &&
			!slices.ContainsFunc(r.Registrations, func(g registration) bool { return g.Key == a.actionKey })
	case saRegisterAndMove:
		return r.keyAt(r.find(a.toInitiator, a.toPort)) == a.actionKey
	}
	return false
}

// keyAt returns the key of the registration with index i, or 0 if i is negative.
func (r *reservations) keyAt(i int) uint64 {
	if i < 0 {
		return 0
	}
	return r.Registrations[i].Key
}
