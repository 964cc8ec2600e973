// Package version numbers what the chunkservers of a cluster can do.
//
// Each chunkserver reports Current to the MDS. The cluster version is the lowest version of all chunkservers: the
// MDS stores it, and sends it with its instructions. A feature that puts something new into a raft log may be used
// once the cluster version has reached Feature.Since.
package version

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// The versions.
const (
	// Release1 is also assumed of a chunkserver that reports no version.
	Release1 = 1
	// Release2 has snapshots, clones, reverts and digests. It reports no version either.
	Release2 = 2
	// Release3 has places and large raft snapshots. It is the first that reports its version.
	Release3 = 3
	// Release4 has pools, and fences the chunks that have moved between them.
	Release4 = 4
	// Release5 takes the snapshots of volumes that move.
	Release5 = 5
	// Current is the version of this program.
	Current = Release5
)

// Feature is something that a replica of an earlier version cannot apply.
type Feature struct {
	Name  string
	Since uint32
	// Optional features have a fallback, so they are not used while a server of unknown version is away.
	Optional bool
}

// The features.
var (
	Snapshots = Feature{Name: "snapshots", Since: Release2}
	Clones    = Feature{Name: "clones", Since: Release2}
	Reverts   = Feature{Name: "reverts", Since: Release2, Optional: true}
	Digests   = Feature{Name: "digests", Since: Release2, Optional: true}
	// WriteOnce changes only the format of a chunkserver's own directory. Until it is used, an upgrade can be undone.
	WriteOnce = Feature{Name: "places", Since: Release3}
	// LargeState is a raft snapshot of more than 256 MiB.
	LargeState = Feature{Name: "large raft snapshots", Since: Release3}
	Pools      = Feature{Name: "pools", Since: Release4}
	Grafts     = Feature{Name: "moves with snapshots", Since: Release5, Optional: true}
	// Mirrors concern only the MDS.
	Mirrors = Feature{Name: "mirrors", Since: Release5}
)

// Missing returns the error for a server that lacks the feature.
func (f Feature) Missing(server backend.ServerID) error {
	return fmt.Errorf("%w: %v does not know %s: upgrade it", backend.ErrNotSupported, server, f.Name)
}

// Lacking names, in an operator's words, the features that wait for a chunkserver of this version.
func Lacking(version uint32) (names []string) {
	for _, f := range []struct {
		Feature
		text string
	}{
		{Snapshots, "snapshots"}, {Clones, "clones"}, {Reverts, "rollbacks without a copy"},
		{Digests, "the comparison of replicas"}, {WriteOnce, "writing large payloads only once"},
		{LargeState, "snapshots of copysets above 3 TiB"}, {Pools, "pools"}, {Grafts, "moves with snapshots"},
	} {
		if version < f.Since {
			names = append(names, f.text)
		}
	}
	return names
}
