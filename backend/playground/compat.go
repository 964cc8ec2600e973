package playground

import (
	"cmp"

	"github.com/opencurve/curve-nbd/backend/identity"
)

// mode is ModeAccept for a cluster that release 1 has made, whose servers may still run.
func (f *file) mode() identity.Mode { return cmp.Or(f.TLS, identity.ModeAccept) }
