package cluster

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

const (
	// cutOffAfter is how long leaders may call a server in vain before its replicas are made elsewhere.
	cutOffAfter = time.Minute
	// cutOffFor is how long it gets no others then, unless it is started again.
	cutOffFor = 15 * time.Minute
)

var cutOffProblem = problem.New(problem.ChunkserverUnreachable, problem.Subject{}, "other chunkservers do not reach it").
	Explained("", "check its --advertise-peer and the firewall, and start it again")

// reach finds a server that reports to the MDS, and that no leader gets through to.
type reach struct {
	// called is since when leaders try in vain, and until when it counts as cut off.
	called, until time.Time
}

func (r reach) isCutOff(now time.Time) bool { return now.Before(r.until) }

// nextReach returns what is known after a report. Call it with mu held.
func (c *Cluster) nextReach(known reach, r *backend.Report, now time.Time) reach {
	isCalled := func(s backend.ReplicaStatus) bool {
		leader := c.reported[s.Copyset].leader()
		return s.LogEnd == 1 && leader != nil && c.heard(leader.status.Leader, now) && slices.Contains(leader.status.Learners, r.Server)
	}
	switch {
	case slices.ContainsFunc(r.Replicas, func(s backend.ReplicaStatus) bool { return s.Leader != 0 || s.State == backend.ReplicaCatchingUp }):
		return reach{}
	case !slices.ContainsFunc(r.Replicas, isCalled):
		known.called = time.Time{}
	case known.called.IsZero():
		known.called = now
	case now.Sub(known.called) >= cutOffAfter:
		known.until = now.Add(cutOffFor)
	}
	return known
}
