package api

import "github.com/opencurve/curve-nbd/gateway/control/controlpb"

// Permission lets an NBD client use a volume, or all of a directory, whose name ends with a slash.
type Permission struct {
	Volume   string `json:"volume"`
	Client   string `json:"client"`
	ReadOnly bool   `json:"read_only"`
	// Create: a mirror may create the volume, which does not exist yet.
	Create bool `json:"create,omitempty"`
	// Removed: the volume is in the recycle bin, or gone. The rule is for no other volume of that name.
	Removed bool `json:"removed,omitempty"`
}

// PermissionsOf describes what NBD clients may use.
func PermissionsOf(list *controlpb.PermissionList) []Permission {
	return each(list.GetPermissions(), func(p *controlpb.Permission) Permission {
		return Permission{Volume: p.Volume, Client: p.Client, ReadOnly: p.ReadOnly, Create: p.Create, Removed: p.Removed}
	})
}
