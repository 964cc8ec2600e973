package playground

import (
	"cmp"

	"github.com/opencurve/curve-nbd/backend/identity"
)

// mode is ModeAccept for a cluster that version 0.1.0 has made, whose file names no mode.
func (f *file) mode() identity.Mode { return cmp.Or(f.TLS, identity.ModeAccept) }
