package schedule

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// How full servers may be, as parts of their capacity.
const (
	// NoReplicas is the fullness above which a server gets no more replicas.
	NoReplicas = 0.85
	// NoChunks is the fullness above which new chunks avoid a server, and its replicas begin to leave.
	NoChunks = backend.NoChunks
)

// View is all that is known of a cluster at one moment.
type View struct {
	Now      time.Time
	Servers  []Server  // by id
	Copysets []Copyset // by id
	// Spread is when a replica last moved for the need Space.
	Spread time.Time
	// Replicas has the new replica count of each pool whose count is changing.
	Replicas map[string]int
	// outage has, in the view of one pool, the servers that are part of a mass outage of the whole cluster.
	outage map[backend.ServerID]bool
}

// State says what a server can be used for.
type State uint8

const (
	// Ready servers get replicas and leaderships.
	Ready State = iota
	// Unhealthy servers keep their replicas, but get no more.
	Unhealthy
	// Maintained servers keep their replicas, but hand over their leaderships.
	Maintained
	// Silent servers do not report, but may come back.
	Silent
	// Gone servers have lost their replicas.
	Gone
	// Retiring servers are being emptied.
	Retiring
)

// Server is a chunkserver.
type Server struct {
	ID    backend.ServerID
	Zone  string
	State State
	// Machine is the failure domain below the zone. A server without one counts as a machine of its own.
	Machine string
	// Capacity is in bytes, and 0 if the server has not reported it. Filled is the used fraction, from 0 to 1.
	Capacity int64
	Filled   float64
	// SilentSince is when a Silent or Gone server last reported.
	SilentSince time.Time
	// Excused says that it fell silent during its maintenance, which is no sign of an outage.
	Excused bool
	// CutOff says that it reports, but that no copy reaches it.
	CutOff bool
	// GivenUp says that it is retiring and silent, as when a dead disk is replaced. Its replicas count as lost.
	GivenUp bool
	// Pool is "" for the default pool. Place and Grow take a view with only one pool.
	Pool string
}

// filledWith is how full the server is with so many bytes more.
func (s *Server) filledWith(bytes int64) float64 {
	if s.Capacity == 0 {
		return s.Filled
	}
	return s.Filled + float64(bytes)/float64(s.Capacity)
}

// Copyset is a copyset as its leader describes it.
type Copyset struct {
	ID    backend.CopysetID
	Peers []backend.ServerID
	// Copying are the peers that do not have all data yet, or are being rebuilt after damage.
	Copying []backend.ServerID
	// Behind are the peers that have their data, but lack the last changes.
	Behind []backend.ServerID
	// Leaving are servers that are no peers any more, and still have a replica until others have theirs.
	Leaving []backend.ServerID
	// Changing says that the members of the raft group differ from the peers, so no other change may begin.
	Changing bool
	// Bytes is what a replica takes on its disk.
	Bytes int64
	// Leader is 0 if there is none: then nobody can change the members.
	Leader      backend.ServerID
	LeaderSince time.Time
	// Load is how many operations the leader serves in a second.
	Load float64
	// Near says that most of these come from gateways on the leader's machine.
	Near bool
	Pool string
}

// Policy has the limits.
type Policy struct {
	// Repairs and Improvements are how many copies a server may send or receive at a time, for repairs and for all
	// other needs. If Improvements is 0, the planner only handles lost and retiring servers, maintenance and replica
	// counts.
	Repairs, Improvements int
	// Scatter is the number of other servers with which a server should share copysets at most. It is exceeded only if
	// there is no choice.
	Scatter int
	// LeaderRest is how long a leadership stays before it may move for balance. With 0, leaderships are not balanced.
	LeaderRest time.Duration
	// Confirmed is when an operator last confirmed that the servers which were silent then are lost.
	Confirmed time.Time
}

// Need is why a step is taken. The package comment lists the needs by urgency.
type Need uint8

// The needs.
const (
	Repair Need = iota + 1
	Relief
	Zones
	Retire
	Space
	Lead
	Machines
	Count
)

func (n Need) String() string {
	return [...]string{"", "a replica is lost", "a server is nearly full", "two replicas share a zone", "a server retires",
		"a server is fuller than others", "a server leads more than others", "two replicas share a machine", "the replica count changes"}[n]
}

// Step is a decision about one copyset.
type Step struct {
	Copyset backend.CopysetID
	Need    Need
	// In takes the place of Out among the peers. For the need Count, one of them is 0.
	Out, In backend.ServerID
	// Leader is the server that should take over the leadership. Such a step has no Out and In.
	Leader backend.ServerID
}
