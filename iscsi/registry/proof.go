package registry

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Any client can claim any name. So an entry of the access list protects its units only together with a secret.

// unproven returns the initiators whose units another client can get by claiming their names. Without CHAP users,
// anybody can do that. If a user is bound to no initiator, every listed host can, which matters if that host has fewer
// units itself.
func (t *Target) unproven() (names []string) {
	isShared := slices.ContainsFunc(t.Users, func(u Credential) bool { return u.Initiator == "" })
	if len(t.Users) > 0 && !isShared {
		return nil
	}
	withAll, withUnit := 0, map[int]int{} // how many entries have all units, and how many list each one
	for _, a := range t.Access {
		if a.Units == nil {
			withAll++
		}
		for _, n := range a.Units {
			withUnit[n]++
		}
	}
	isDeniedToSome := func(unit int) bool { return withAll+withUnit[unit] < len(t.Access) }
	for _, a := range t.Access {
		hasMore := a.Units == nil && withAll < len(t.Access) || slices.ContainsFunc(a.Units, isDeniedToSome)
		if a.Initiator != AnyInitiator && (hasMore || !isShared) {
			names = append(names, a.Initiator)
		}
	}
	return names
}

// explainUnproven says who can claim an unproven name, and how to prevent that.
func (t *Target) explainUnproven(initiator string) string {
	set := fmt.Sprintf("curve-nbd chap set %s --user NAME --secret-file FILE --initiator", t.Name)
	if len(t.Users) == 0 {
		return fmt.Sprintf("%s has no secret, so anybody can claim that name: give it one with `%s %[1]s`, or list `any` instead, which admits everybody", initiator, set)
	}
	return fmt.Sprintf("%s shares a secret with hosts that have fewer units, so these can claim its name: bind each user to one host with `%s HOST`", initiator, set)
}

// checkProven refuses a change that makes a further name unproven. Names that were unproven before are allowed, so an
// existing target can be fixed step by step.
func (t *Target) checkProven(before []string) error {
	for _, name := range t.unproven() {
		if !slices.Contains(before, name) {
			return fmt.Errorf("%w: after this change, %s", backend.ErrInvalid, t.explainUnproven(name))
		}
	}
	return nil
}

// lockedOut returns the initiators that are listed and need a secret, but for which none is valid.
func (t *Target) lockedOut() (names []string) {
	for _, a := range t.Access {
		if len(t.Users) > 0 && a.Initiator != AnyInitiator && len(t.UsersFor(a.Initiator)) == 0 {
			names = append(names, a.Initiator)
		}
	}
	return names
}

// andOthers ends a warning about the first of several names.
func andOthers(names []string) string {
	if len(names) == 1 {
		return ""
	}
	return fmt.Sprintf("; the same holds for %d more, and all need a secret before their next login", len(names)-1)
}
