package registry

import (
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/iscsi"
)

// A target whose name is an NQN is an NVMe subsystem. The number of a unit is then its namespace id, initiators are
// hosts with NQNs, and the secrets are those of DH-HMAC-CHAP. This file has the rules that differ from iSCSI's.

// IsSubsystem says whether the target is served over NVMe instead of iSCSI.
func (t *Target) IsSubsystem() bool { return nqn.Is(t.Name) }

// ParseName checks the name of an iSCSI target or an NVMe subsystem, and returns the form that is stored.
func ParseName(name string) (string, error) {
	if name == nqn.DiscoveryName {
		return "", fmt.Errorf("%s is reserved for discovery: choose another name", name)
	}
	parsed, err := parseNameFor(name, name)
	if err != nil && !strings.Contains(name, ".") {
		err = fmt.Errorf("%w, or with nqn. for NVMe", err)
	}
	return parsed, err
}

// parseNameFor checks a name by the rules of a target's protocol.
func parseNameFor(target, name string) (string, error) {
	if nqn.Is(target) {
		return name, nqn.Check(name)
	}
	return iscsi.ParseName(name)
}

// retiredUnit is a namespace that was removed. Its id is not given to another volume while unused ids remain, because
// after a reconnect Linux sends its queued writes before it notices that an id now means another disk.
type retiredUnit struct {
	Number int              `json:"number"`
	ID     backend.VolumeID `json:"volume_id"`
}

// freeNamespace returns the id that a volume had before, or else one that was never used, or else the one that has
// been free for longest.
func (t *Target) freeNamespace(volume backend.VolumeID) int {
	used := map[int]bool{}
	for _, u := range t.Units {
		used[u.Number] = true
	}
	for _, r := range t.retired {
		used[r.Number] = true
		if r.ID == volume {
			return r.Number
		}
	}
	n := 1
	for used[n] {
		n++
	}
	if n > MaxUnits && len(t.retired) > 0 {
		return t.retired[0].Number
	}
	return n
}

// reuse removes the number of a new unit from the retired ones. It fails if the number belonged to another volume and a
// better one is free.
func (t *Target) reuse(u Unit) error {
	i := slices.IndexFunc(t.retired, func(r retiredUnit) bool { return r.Number == u.Number })
	if i < 0 {
		return nil
	} else if t.retired[i].ID != u.ID && u.Number != t.freeNamespace(u.ID) {
		return fmt.Errorf("%w: namespace %d was another volume, whose hosts could still write to it: leave --lun out, or choose another number", backend.ErrInvalid, u.Number)
	}
	t.retired = slices.Delete(t.retired, i, i+1)
	return nil
}

func (t *Target) checkNamespaces() error {
	for _, u := range t.Units {
		switch {
		case !t.IsSubsystem():
		case u.Number < 1 || u.Number > MaxUnits:
			return fmt.Errorf("%w: unit %d: the units of an NVMe subsystem are numbered by their namespace ids: use 1 to %d", backend.ErrInvalid, u.Number, MaxUnits)
		case u.SingleID:
			return fmt.Errorf("%w: only iSCSI has a choice of identifiers: leave --single-id out", backend.ErrInvalid)
		case u.Removable:
			return fmt.Errorf("%w: NVMe has no removable namespaces: leave --removable out", backend.ErrInvalid)
		}
	}
	return nil
}

// CheckProtocol returns ErrInvalid if a volume is a unit of a target with the other protocol. NVMe hosts would write
// past the reservations by which iSCSI initiators fence each other. It does no IO.
func (r *Registry) CheckProtocol(target string, volume backend.VolumeID) error {
	for _, other := range r.targetCache.withVolume(volume) {
		if other.IsSubsystem() != nqn.Is(target) {
			return fmt.Errorf("%w: the volume is a unit of %s, and cannot be served over both iSCSI and NVMe, because NVMe would ignore iSCSI reservations: remove it there first with `lun rm`",
				backend.ErrInvalid, other.Name)
		}
	}
	return nil
}

// UsersFor returns the users with whose secrets an NVMe host may authenticate. DH-HMAC-CHAP sends no user name, so the
// name is only a label.
func (t *Target) UsersFor(host string) (users []Credential) {
	for _, u := range t.Users {
		if u.Initiator == host || u.Initiator == "" {
			users = append(users, u)
		}
	}
	return users
}

func protocolOf(target string) string {
	if nqn.Is(target) {
		return "NVMe"
	}
	return "iSCSI"
}
