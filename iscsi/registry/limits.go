package registry

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// LimitWarnings describes the targets that are near one of their limits, or that list an initiator without a secret of
// its own. It does no IO.
func (r *Registry) LimitWarnings() (all []string) {
	for _, near := range r.warnings.Range {
		all = append(all, near.([]string)...)
	}
	slices.Sort(all)
	return all
}

// noteLimits replaces the warnings for a record. t is nil if it is not served.
func (r *Registry) noteLimits(record backend.Record, subject string, t *Target) {
	const cure = "remove some, or use a further target"
	var near []string
	if t != nil {
		near = slices.Concat(
			backend.LimitWarning(subject, len(t.Units), MaxUnits, "units", cure),
			backend.LimitWarning(subject, len(t.Access), maxAccess, "access list entries", cure),
			backend.LimitWarning(subject, len(t.Users), maxUsers, "CHAP users", "remove some"),
			backend.LimitWarning(subject, len(record.Data), backend.MaxRecordData, "bytes of units, initiators and users", cure))
		if names := t.unproven(); len(names) > 0 {
			near = append(near, subject+": "+t.explainUnproven(names[0])+andOthers(names))
		}
		if names := t.lockedOut(); len(names) > 0 {
			near = append(near, subject+": "+names[0]+" cannot log in, because each secret is bound to another host: give it one with `curve-nbd chap set --initiator`"+andOthers(names))
		}
	}
	if len(near) > 0 {
		r.warnings.Store(record.Key, near)
	} else {
		r.warnings.Delete(record.Key)
	}
}
