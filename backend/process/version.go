package process

import "github.com/opencurve/curve-nbd/backend/internal/version"

// Version returns the version of this program, as its servers report it. Different builds never have the same one,
// unless their packager has given them that.
func Version() string { return version.Program() }
