package curvepb

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
)

// Calls is a set of the calls that only some releases have. No call of an MDS reports its release, so a client
// identifies the release by this set.
type Calls uint8

// The members of Calls.
const (
	Epochs Calls = 1 << iota
	Recovery
	VolumeLimits
	Poolsets
	LocalSnapshots
)

// Has says whether a call is in the set.
func (c Calls) Has(call Calls) bool { return c&call != 0 }

// OptionalMethods has the method of the MDS for each member of Calls.
var OptionalMethods = map[Calls]brpc.Method{
	Epochs: IncreaseEpoch, Recovery: RecoverFile, VolumeLimits: SetLimit, Poolsets: ListPoolsets, LocalSnapshots: QueryFlatten,
}

// Release is a range of releases of CurveBS that a client cannot tell apart. For each behaviour, false is the
// value that is safe to assume.
type Release struct {
	Name string
	Calls
	// ClearsChunks is set if a new chunk reads as zeros. Otherwise it is made from the file of a deleted chunk, and
	// shows that chunk's data wherever it was not written.
	ClearsChunks bool
	// LeaseReads is set if a leader serves reads under a raft lease. Otherwise it puts a read into the raft log, unless
	// the read names an index that the leader has applied.
	LeaseReads bool
}

// Releases is the table of differences that the client, the test server and the guide follow. It was made from the
// sources of Curve's tags. The 1.2 line and 1.5 do not descend from 1.3.
var Releases = []Release{
	{Name: "1.0 to 1.2.4"},
	{Name: "1.2.5, 1.2.6", Calls: Epochs},
	{Name: "1.2.7, 1.2.8", Calls: Epochs | Recovery | Poolsets},
	{Name: "1.5", Calls: Epochs | Recovery | Poolsets | LocalSnapshots},
	{Name: "1.3, 2.0 to 2.3", Calls: Recovery | VolumeLimits, ClearsChunks: true},
	{Name: "2.4 to 2.6", Calls: Epochs | Recovery | VolumeLimits, ClearsChunks: true},
	{Name: "2.7, 2.8", Calls: Epochs | Recovery | VolumeLimits | Poolsets, ClearsChunks: true, LeaseReads: true},
}

// ReleaseWith returns the release whose MDS has exactly these calls. If none has, it assumes nothing but the calls.
func ReleaseWith(calls Calls) Release {
	if i := slices.IndexFunc(Releases, func(r Release) bool { return r.Calls == calls }); i >= 0 {
		return Releases[i]
	}
	return Release{Name: "unknown", Calls: calls}
}
