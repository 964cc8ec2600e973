package playground

import (
	"cmp"

	"github.com/opencurve/curve-nbd/pki"
)

// mode is ModeAccept for a cluster that version 0.1.0 has made, whose file names no mode.
func (f *file) mode() pki.Mode { return cmp.Or(f.TLS, pki.ModeAccept) }
