package registry

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/nvme"
)

// A target whose name is an NQN is an NVMe subsystem. The number of a unit is then its namespace id, initiators are
// hosts with NQNs, and the secrets are those of DH-HMAC-CHAP. This file has the rules that differ from iSCSI's.

// IsSubsystem says whether the target is served over NVMe instead of iSCSI.
func (t *Target) IsSubsystem() bool { return nvme.IsName(t.Name) }

// ParseName checks the name of an iSCSI target or an NVMe subsystem, and returns the form that is stored.
func ParseName(name string) (string, error) {
	if name == nvme.DiscoveryName {
		return "", fmt.Errorf("%s is reserved for discovery: choose another name", name)
	}
	return parseNameFor(name, name)
}

// parseNameFor checks a name by the rules of a target's protocol.
func parseNameFor(target, name string) (string, error) {
	if nvme.IsName(target) {
		return name, nvme.CheckName(name)
	}
	return iscsi.ParseName(name)
}

// firstNumber is that of a target's first unit.
func (t *Target) firstNumber() int {
	if t.IsSubsystem() {
		return 1
	}
	return 0
}

func (t *Target) checkNamespaces() error {
	for _, u := range t.Units {
		switch {
		case !t.IsSubsystem():
		case u.Number < 1 || u.Number > MaxUnits:
			return fmt.Errorf("%w: unit %d: the units of an NVMe subsystem are numbered by their namespace ids: use 1 to %d", backend.ErrInvalid, u.Number, MaxUnits)
		case u.Removable:
			return fmt.Errorf("%w: NVMe has no removable namespaces: leave --removable out", backend.ErrInvalid)
		}
	}
	return nil
}

// CheckProtocol returns ErrInvalid if a volume is a unit of a target with the other protocol. NVMe hosts would write
// past the reservations by which iSCSI initiators fence each other. It does no IO.
func (r *Registry) CheckProtocol(target string, volume backend.VolumeID) error {
	for _, other := range r.picture.withVolume(volume) {
		if other.IsSubsystem() != nvme.IsName(target) {
			return fmt.Errorf("%w: the volume is a unit of %s, and cannot be served over both iSCSI and NVMe, because NVMe would ignore iSCSI reservations: remove it there first with `lun rm`",
				backend.ErrInvalid, other.Name)
		}
	}
	return nil
}

// UsersFor returns the users whose secrets an NVMe host may prove. DH-HMAC-CHAP sends no user name, so that is only a
// label, except that a user whose name is an NQN is for that host alone.
func (t *Target) UsersFor(host string) (users []Credential) {
	for _, u := range t.Users {
		if u.Initiator == host || u.Initiator == "" && (u.Name == host || !nvme.IsName(u.Name)) {
			users = append(users, u)
		}
	}
	return users
}

func protocolOf(target string) string {
	if nvme.IsName(target) {
		return "NVMe"
	}
	return "iSCSI"
}
