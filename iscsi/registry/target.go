package registry

import (
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi"
)

// Target is the configuration of an iSCSI target or an NVMe subsystem. It is never changed: a change makes a new one.
type Target struct {
	// Name is in the form of ParseName.
	Name  string
	Alias string
	// Units by number, ascending.
	Units []Unit
	// Access says who may log in, and which units they see. If it is empty nobody may.
	Access []Access
	// Users are the CHAP users. Without any, no CHAP is required.
	Users []Credential
	// Mutual is the credential with which the target authenticates itself, or nil.
	Mutual    *Credential
	CreatedAt time.Time
	// retired has the namespaces that were removed from a subsystem, the oldest first.
	retired []retiredUnit
}

// Unit is a volume as a logical unit of a target.
type Unit struct {
	Number int // 0 to iscsi.MaxLUN
	Volume string
	// ID is that of the volume. Another volume may get its name later.
	ID       backend.VolumeID
	ReadOnly bool
	// Removable lets initiators eject and load the medium.
	Removable bool
	// PhysicalBlock is the size of a physical block that initiators see, in bytes:
	// DefaultPhysicalBlock, or the logical block of the volume.
	PhysicalBlock int64
	// LogicalBlock is the size of a logical block, 512 or 4096; 0 for that of the volume.
	LogicalBlock int64
	// SingleID has an iSCSI unit report only its NAA identifier.
	SingleID bool
}

// DefaultPhysicalBlock is the size that volumes are written in most efficiently.
const DefaultPhysicalBlock = backend.ChecksumBlock

// Alike says whether two units of one volume have the same settings. They must, as they are
// one logical unit.
func (u Unit) Alike(v Unit) bool {
	return u.Removable == v.Removable && u.PhysicalBlock == v.PhysicalBlock && u.LogicalBlock == v.LogicalBlock && u.SingleID == v.SingleID
}

// nature describes the settings that Alike compares.
func (u Unit) nature() string {
	kind := "fixed"
	if u.Removable {
		kind = "removable"
	}
	if u.SingleID {
		kind += ", with --single-id"
	}
	if u.LogicalBlock != 0 {
		kind += fmt.Sprintf(", with logical blocks of %d", u.LogicalBlock)
	}
	return fmt.Sprintf("%s, with physical blocks of %d", kind, u.PhysicalBlock)
}

// AnyInitiator stands for every initiator in Access.
const AnyInitiator = "any"

// Access lets an initiator log in.
type Access struct {
	// Initiator is a name in the form of iscsi.ParseName, or AnyInitiator.
	Initiator string
	// Units are the numbers that it sees; nil for all.
	Units []int
}

// Credential is a CHAP name and its secret.
type Credential struct {
	Name   string
	Secret iscsi.Secret
	// Initiator, if not "", is the only initiator that may log in with this credential. Otherwise any listed initiator
	// that knows the secret can claim the name of another.
	Initiator string
}

// Sees returns the units that an initiator sees, and false if it may not log
// in.
func (t *Target) Sees(initiator string) (units []Unit, allowed bool) {
	seen := make(map[int]bool)
	for _, a := range t.Access {
		if a.Initiator != initiator && a.Initiator != AnyInitiator {
			continue
		}
		allowed = true
		if a.Units == nil {
			return t.Units, true
		}
		for _, n := range a.Units {
			seen[n] = true
		}
	}
	for _, u := range t.Units {
		if seen[u.Number] {
			units = append(units, u)
		}
	}
	return units, allowed
}

// In returns the name under which hosts have the unit in a target. Its @ keeps it apart from the names of volumes.
func (u Unit) In(target string) string { return fmt.Sprintf("%s@%d", target, u.Number) }

// UnitsOf returns the Unit.In of all units of a volume.
func (r *Registry) UnitsOf(id backend.VolumeID) (names []string) {
	for _, t := range r.Targets() {
		for _, u := range t.Units {
			if u.ID == id {
				names = append(names, u.In(t.Name))
			}
		}
	}
	return names
}
