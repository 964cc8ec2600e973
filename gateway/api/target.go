package api

import (
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// Target is an iSCSI target.
type Target struct {
	Name       string    `json:"iqn"`
	Alias      string    `json:"alias"`
	CreatedAt  string    `json:"created_at"`
	Units      []Unit    `json:"luns"`
	Access     []Access  `json:"access"`
	Users      []string  `json:"users"`
	MutualUser string    `json:"mutual_user"`
	Sessions   []Session `json:"sessions"`
}

// Unit is a volume as a logical unit of a target.
type Unit struct {
	Target        string `json:"target"`
	Number        int32  `json:"lun"`
	Volume        string `json:"volume"`
	VolumeID      uint64 `json:"volume_id"`
	ReadOnly      bool   `json:"read_only"`
	Removable     bool   `json:"removable"`
	SingleID      bool   `json:"single_id,omitempty"`
	PhysicalBlock int64  `json:"physical_block_bytes"`
	// LogicalBlock is 0 where the unit has the blocks of its volume.
	LogicalBlock int64 `json:"logical_block_bytes,omitempty"`
	// SizeBytes is the size of the volume, 0 if that is gone.
	SizeBytes int64 `json:"size_bytes"`
}

// Access is an initiator that may log in to a target, or "any", and the units it sees.
type Access struct {
	Target    string  `json:"target"`
	Initiator string  `json:"initiator"`
	AllUnits  bool    `json:"all_luns"`
	Units     []int32 `json:"luns"`
}

// Login is the CHAP users of a target, or of discovery sessions.
type Login struct {
	// Target is "" for discovery.
	Target    string   `json:"target"`
	Discovery bool     `json:"discovery"`
	Users     []string `json:"users"`
	// Initiators has for each user the only one that may log in with it, "" for any.
	Initiators []string `json:"initiators"`
	// MutualUser is the target's own name, "" if it has no secret.
	MutualUser string `json:"mutual_user"`
}

// Session is an initiator that is logged in, and what it has done since.
type Session struct {
	Target    string `json:"target"`
	Initiator string `json:"initiator"`
	// User is the CHAP user, "" if the target has none.
	User       string `json:"user"`
	Address    string `json:"address"`
	Since      string `json:"since"`
	Reads      uint64 `json:"reads"`
	ReadBytes  uint64 `json:"read_bytes"`
	Writes     uint64 `json:"writes"`
	WriteBytes uint64 `json:"write_bytes"`
}

// TargetOf describes a target. The caller adds the sizes of its units.
func TargetOf(t *controlpb.Target) Target {
	return Target{
		Name: t.Name, Alias: t.Alias, CreatedAt: timeOf(t.CreatedAtNs),
		Units:  each(t.Units, func(u *controlpb.Unit) Unit { return UnitOf(t.Name, u) }),
		Access: AccessOf(t), Users: append([]string{}, t.GetLogin().GetUsers()...), MutualUser: t.GetLogin().GetMutualUser(),
		Sessions: SessionsOf([]*controlpb.Target{t}),
	}
}

// UnitOf describes a unit of a target. The caller adds its size.
func UnitOf(target string, u *controlpb.Unit) Unit {
	return Unit{
		Target: storedName(target), Number: u.Number, Volume: u.Volume, VolumeID: u.VolumeId,
		ReadOnly: u.ReadOnly, Removable: u.Removable, SingleID: u.SingleId, PhysicalBlock: u.PhysicalBlockBytes, LogicalBlock: u.LogicalBlockBytes,
	}
}

// AccessOf describes the access list of a target, sorted by initiator.
func AccessOf(t *controlpb.Target) []Access {
	list := each(t.Access, func(a *controlpb.Access) Access {
		units := append([]int32{}, a.Units...)
		if a.AllUnits {
			units = each(t.Units, (*controlpb.Unit).GetNumber)
		}
		return Access{Target: t.Name, Initiator: a.Initiator, AllUnits: a.AllUnits, Units: units}
	})
	slices.SortStableFunc(list, func(a, b Access) int { return strings.Compare(a.Initiator, b.Initiator) })
	return list
}

// LoginOf describes the CHAP users of a target, or of discovery sessions if that is "".
func LoginOf(target string, l *controlpb.Login) Login {
	return Login{
		Target: storedName(target), Discovery: target == "",
		Users: append([]string{}, l.Users...), MutualUser: l.MutualUser,
		// An older gateway does not say any.
		Initiators: append(append([]string{}, l.Initiators...), make([]string, max(0, len(l.Users)-len(l.Initiators)))...),
	}
}

// SessionsOf describes the sessions of targets.
func SessionsOf(targets []*controlpb.Target) []Session {
	list := []Session{}
	for _, t := range targets {
		for _, s := range t.Sessions {
			list = append(list, Session{
				Target: t.Name, Initiator: s.Initiator, User: s.User, Address: s.Address, Since: timeOf(s.SinceNs),
				Reads: s.Reads, ReadBytes: s.ReadBytes, Writes: s.Writes, WriteBytes: s.WriteBytes,
			})
		}
	}
	return list
}

// storedName is the name of a target as listings have it. Only NVMe names are case-sensitive.
func storedName(target string) string {
	if strings.HasPrefix(target, "nqn.") {
		return target
	}
	return strings.ToLower(target)
}
