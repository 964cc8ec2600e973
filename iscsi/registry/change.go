package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/iscsi"
)

// parseTarget is ParseName for a caller's argument.
func parseTarget(name string) (string, error) {
	parsed, err := ParseName(name)
	if err != nil {
		return "", fmt.Errorf("%w: target name: %w", backend.ErrInvalid, err)
	}
	return parsed, nil
}

// Create creates a target without units that admits no initiator. It returns ErrExists if the name is taken.
func (r *Registry) Create(ctx context.Context, name, alias string) (*Target, error) {
	name, err := parseTarget(name)
	if err != nil {
		return nil, err
	}
	t := &Target{Name: name, Alias: alias, CreatedAt: time.Now().UTC()}
	data, err := t.encode()
	if err != nil {
		return nil, err
	}
	_, err = r.meta.PutRecord(ctx, targetKey(name), data, 0)
	switch {
	case errors.Is(err, backend.ErrConflict):
		return nil, fmt.Errorf("%w: there is a target %s", backend.ErrExists, name)
	case err != nil:
		return nil, err
	}
	r.log.Info(protocolOf(name)+" target created", "target", name)
	r.changed(ctx)
	return t, nil
}

// Remove deletes a target, even if its record cannot be decoded. ErrNotFound; ErrBusy while
// initiators are logged in at this gateway, unless forced.
func (r *Registry) Remove(ctx context.Context, name string, force bool) error {
	name, err := parseTarget(name)
	if err != nil {
		return err
	}
	removed, err := records.Edit(ctx, r.meta, targetKey(name), tooManyRaces(name), func(old backend.Record) ([]byte, error) {
		switch {
		case old.Version == 0:
			return nil, fmt.Errorf("%w: no target %s", backend.ErrNotFound, name)
		case !force:
			return nil, r.inUse(name, func(string) bool { return true })
		}
		return nil, nil
	})
	if removed {
		r.log.Info(protocolOf(name)+" target removed", "target", name, "forced", force)
		r.changed(ctx)
	}
	return err
}

func tooManyRaces(what string) error {
	return fmt.Errorf("%w: %s is being changed by others all the time: try again", backend.ErrBusy, what)
}

// edit changes a target with fn, and returns what was stored. fn gets the stored target, and
// may be called more than once.
func (r *Registry) edit(ctx context.Context, name string, fn func(*Target) error) (*Target, error) {
	name, err := parseTarget(name)
	if err != nil {
		return nil, err
	}
	var t *Target
	err = r.editRecord(ctx, targetKey(name), func(data []byte, exists bool) ([]byte, error) {
		if !exists {
			return nil, fmt.Errorf("%w: no target %s", backend.ErrNotFound, name)
		}
		var err error
		if t, err = decodeTarget(targetKey(name), data); err != nil {
			return nil, err
		}
		unproven := t.unproven()
		if err = fn(t); err == nil && r.needProof {
			err = t.checkProven(unproven)
		}
		if err != nil {
			return nil, err
		}
		return t.encode()
	})
	if err != nil {
		return nil, err
	}
	return t, nil
}

// note logs a change that was made.
func (r *Registry) note(err error, what string, args ...any) {
	if err == nil {
		r.log.Info(what, args...)
	}
}

// editRecord replaces a record by the result of fn.
func (r *Registry) editRecord(ctx context.Context, key string, fn func(data []byte, exists bool) ([]byte, error)) error {
	changed, err := records.Edit(ctx, r.meta, key, tooManyRaces(key), func(old backend.Record) ([]byte, error) { return fn(old.Data, old.Version != 0) })
	if changed {
		r.changed(ctx)
	}
	return err
}

// AnyNumber asks for the lowest free number.
const AnyNumber = -1

// AddUnit makes a volume a unit of a target. It sets the ID of the given unit and, for
// AnyNumber, the lowest free number. ErrNotFound for target or volume; ErrExists if the number
// is taken, or the volume is a unit of the target already; ErrInvalid if it is a unit of
// another target that is not Alike.
func (r *Registry) AddUnit(ctx context.Context, target string, unit Unit) (Unit, error) {
	volume, number := unit.Volume, unit.Number
	if number != AnyNumber && (number < 0 || number > iscsi.MaxLUN) {
		return Unit{}, fmt.Errorf("%w: unit %d: use 0 to %d", backend.ErrInvalid, number, iscsi.MaxLUN)
	}
	info, err := r.meta.Volume(ctx, volume)
	if err != nil {
		return Unit{}, err // the error names the volume
	}
	unit.Volume, unit.ID, unit.PhysicalBlock = info.Name, info.ID, cmp.Or(unit.PhysicalBlock, DefaultPhysicalBlock)
	unit.ReadOnly = unit.ReadOnly || info.State == backend.VolumeSnapshot
	if block := cmp.Or(unit.LogicalBlock, info.Geometry.BlockSize); unit.PhysicalBlock < block {
		return Unit{}, fmt.Errorf("%w: physical blocks of %d bytes: volume %q has blocks of %d", backend.ErrInvalid, unit.PhysicalBlock, volume, block)
	}
	_ = r.Refresh(ctx) // after a failure, the cached targets are good enough for these checks
	if err := cmp.Or(r.CheckProtocol(target, unit.ID), r.agrees(unit)); err != nil {
		return Unit{}, err
	}
	_, err = r.edit(ctx, target, func(t *Target) error {
		unit.Number = number
		if number == AnyNumber {
			unit.Number = t.freeNumber(unit.ID)
		}
		for _, u := range t.Units {
			switch {
			case u.ID == unit.ID:
				return fmt.Errorf("%w: volume %q is unit %d of the target already", backend.ErrExists, volume, u.Number)
			case u.Number == unit.Number:
				return fmt.Errorf("%w: unit %d is volume %q: remove it first, or choose another number", backend.ErrExists, u.Number, u.Volume)
			}
		}
		if err := t.reuse(unit); err != nil {
			return err
		}
		at, _ := slices.BinarySearchFunc(t.Units, unit.Number, func(u Unit, n int) int { return u.Number - n })
		t.Units = slices.Insert(t.Units, at, unit)
		return nil
	})
	r.note(err, protocolOf(target)+" unit added", "target", target, "unit", unit.Number, "volume", unit.Volume, "read_only", unit.ReadOnly)
	return unit, err
}

// agrees returns an error if a unit is not Alike to another unit of its volume. Two units that are added at the same
// moment may both pass. Both are then served with the settings of the one that is opened first.
func (r *Registry) agrees(unit Unit) error {
	for _, t := range r.targetCache.withVolume(unit.ID) {
		for _, u := range t.Units {
			if u.ID == unit.ID && !u.Alike(unit) {
				return fmt.Errorf("%w: volume %q is unit %d of target %s and %s there: all units of a volume must be alike, and this one would be %s",
					backend.ErrInvalid, unit.Volume, u.Number, t.Name, u.nature(), unit.nature())
			}
		}
	}
	return nil
}

func (t *Target) freeNumber(volume backend.VolumeID) int {
	if t.IsSubsystem() {
		return t.freeNamespace(volume)
	}
	for i, u := range t.Units {
		if u.Number != i {
			return i
		}
	}
	return len(t.Units)
}

// FindUnit returns the unit with the number ref or, if there is none, the one of the volume ref.
func (t *Target) FindUnit(ref string) (Unit, bool) {
	ref = strings.TrimPrefix(ref, "/") // as in every volume's name
	if n, err := strconv.Atoi(ref); err == nil {
		if i := slices.IndexFunc(t.Units, func(u Unit) bool { return u.Number == n }); i >= 0 {
			return t.Units[i], true
		}
	}
	if i := slices.IndexFunc(t.Units, func(u Unit) bool { return u.Volume == ref }); i >= 0 {
		return t.Units[i], true
	}
	return Unit{}, false
}

// RemoveUnit removes a unit from a target. It also removes the number from the access list, so that the unit's
// initiators do not see the next volume with that number. ref is as in FindUnit. RemoveUnit returns ErrNotFound, or,
// unless forced, ErrBusy while initiators that see the unit are logged in at this gateway.
func (r *Registry) RemoveUnit(ctx context.Context, target, ref string, force bool) (Unit, error) {
	var gone Unit
	_, err := r.edit(ctx, target, func(t *Target) error {
		var ok bool
		if gone, ok = t.FindUnit(ref); !ok {
			return fmt.Errorf("%w: target %s has no unit %q", backend.ErrNotFound, t.Name, ref)
		}
		if !force {
			err := r.inUse(t.Name, func(initiator string) bool {
				units, _ := t.Sees(initiator)
				return slices.Contains(units, gone)
			})
			if err != nil {
				return err
			}
		}
		t.Units = slices.DeleteFunc(t.Units, func(u Unit) bool { return u.Number == gone.Number })
		if t.IsSubsystem() {
			t.retired = append(t.retired, retiredUnit{gone.Number, gone.ID})
		}
		for i := range t.Access {
			// The list may become empty, but must not become nil, which means all units.
			t.Access[i].Units = slices.DeleteFunc(t.Access[i].Units, func(n int) bool { return n == gone.Number })
		}
		return nil
	})
	r.note(err, protocolOf(target)+" unit removed", "target", target, "unit", gone.Number, "volume", gone.Volume, "forced", force)
	return gone, err
}

// Allow lets an initiator, or AnyInitiator, log in and see the given units. nil stands for all units, including later
// ones. It replaces an earlier Allow for the initiator, and returns ErrNotFound for a unit that does not exist.
func (r *Registry) Allow(ctx context.Context, target, initiator string, units []int) (*Target, error) {
	initiator, err := parseInitiator(target, initiator)
	if err != nil {
		return nil, err
	}
	units = slices.Clone(units)
	slices.Sort(units)
	access := Access{Initiator: initiator, Units: slices.Compact(units)}
	changed, err := r.edit(ctx, target, func(t *Target) error {
		for _, n := range access.Units {
			if !slices.ContainsFunc(t.Units, func(u Unit) bool { return u.Number == n }) {
				return fmt.Errorf("%w: target %s has no unit %d: add it first", backend.ErrNotFound, t.Name, n)
			}
		}
		if i := t.accessOf(initiator); i >= 0 {
			t.Access[i] = access
		} else {
			t.Access = append(t.Access, access)
		}
		return nil
	})
	r.note(err, protocolOf(target)+" initiator let in", "target", target, "initiator", initiator, "all_units", access.Units == nil, "units", access.Units)
	return changed, err
}

func (t *Target) accessOf(initiator string) int {
	return slices.IndexFunc(t.Access, func(a Access) bool { return a.Initiator == initiator })
}

// Disallow undoes Allow. ErrNotFound.
func (r *Registry) Disallow(ctx context.Context, target, initiator string) (*Target, error) {
	initiator, err := parseInitiator(target, initiator)
	if err != nil {
		return nil, err
	}
	changed, err := r.edit(ctx, target, func(t *Target) error {
		i := t.accessOf(initiator)
		if i < 0 {
			return fmt.Errorf("%w: initiator %s is not in the list of target %s", backend.ErrNotFound, initiator, t.Name)
		}
		t.Access = slices.Delete(t.Access, i, i+1)
		return nil
	})
	r.note(err, protocolOf(target)+" initiator let in no more", "target", target, "initiator", initiator)
	return changed, err
}
