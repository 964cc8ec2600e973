package schedule

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// How full servers may be, as parts of their capacity.
const (
	// NoReplicas is where a server gets no more replicas.
	NoReplicas = 0.85
	// NoChunks is where it gets no more chunks, and its replicas begin to leave.
	NoChunks = backend.NoChunks
)

// View is all that is known of a cluster at one moment.
type View struct {
	Now      time.Time
	Servers  []Server  // by id
	Copysets []Copyset // by id
	// Spread is when a replica last moved for the need Space.
	Spread time.Time
	// Replicas has the new replica count of each pool in which that changes.
	Replicas map[string]int
	// outage has, in the view of one pool, the servers that an outage of the whole cluster has taken.
	outage map[backend.ServerID]bool
}

// State says what a server can be used for.
type State uint8

const (
	// Ready: it gets replicas and leaderships.
	Ready State = iota
	// Unhealthy: it keeps what it has.
	Unhealthy
	// Maintained: it keeps its replicas, and others lead.
	Maintained
	// Silent: it does not report, and may come back.
	Silent
	// Gone: its replicas are lost.
	Gone
	// Retiring: its replicas shall go to others.
	Retiring
)

// Server is a chunkserver.
type Server struct {
	ID    backend.ServerID
	Zone  string
	State State
	// Machine is the failure domain below the zone. A server without one counts as a machine of its own.
	Machine string
	// Capacity is in bytes, 0 for a server that has not said it. Filled is how much of it is used, from 0 to 1.
	Capacity int64
	Filled   float64
	// SilentSince is for those that are Silent or Gone.
	SilentSince time.Time
	// Excused: it fell silent during its maintenance, which is no sign of an outage.
	Excused bool
	// CutOff: it reports, but no copy gets through to it.
	CutOff bool
	// GivenUp: it retires and is silent, as when a dead disk is replaced. Its replicas count as lost.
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
	// Copying are the peers that do not have all data yet, or had damage and get theirs again.
	Copying []backend.ServerID
	// Behind are the peers that have their data, but lack the last changes.
	Behind []backend.ServerID
	// Leaving are servers that are no peers any more, and still have a replica until others have theirs.
	Leaving []backend.ServerID
	// Changing: the members of the group are not exactly the peers, so no other change may begin.
	Changing bool
	// Bytes is what a replica takes on its disk.
	Bytes int64
	// Leader is 0 if there is none: then nobody can change the members.
	Leader      backend.ServerID
	LeaderSince time.Time
	// Load is how many operations the leader serves in a second.
	Load float64
	Pool string
}

// Policy has the limits.
type Policy struct {
	// Repairs and Improvements are how many copies a server may send or receive at a time: so that copysets
	// have all their replicas again, and for all other needs. Without Improvements, only what is lost, retires
	// or is in maintenance is replaced.
	Repairs, Improvements int
	// Scatter is with how many others a server shares copysets; more only where there is no choice.
	Scatter int
	// LeaderRest is how long a leadership stays where it is. 0 is for ever.
	LeaderRest time.Duration
	// Confirmed is when an operator has said that the servers that were silent then are lost.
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
	// Leader shall lead. Such a step has no Out and In.
	Leader backend.ServerID
}
