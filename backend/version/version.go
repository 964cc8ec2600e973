// Package version numbers what the programs of a cluster can do.
//
// Each chunkserver reports Current to the MDS. The cluster version is the lowest version of all chunkservers: the
// MDS stores it, and sends it with its instructions. Whatever a chunkserver of Oldest cannot read, such as a new kind of
// raft entry, may be used only once the cluster version has reached the release that introduced it.
package version

import "fmt"

const (
	// Release5 is version 0.5.0.
	Release5 = 5
	// Release6 is version 0.6.0.
	Release6 = 6

	// Oldest is the lowest version that this program works with.
	Oldest = Release5
	// Current is the version of this program.
	Current = Release6
)

// TooOld returns the error for a program from before Oldest, with the upgrade step. The error wraps kind.
func TooOld(kind error, who string) error {
	return fmt.Errorf("%w: %s is older than 0.5.0: upgrade the whole cluster to 0.5.0 first, or stop all its servers and gateways and upgrade them together", kind, who)
}
