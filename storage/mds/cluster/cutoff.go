package cluster

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

const (
	// cutOffAfter is how long leaders may fail to reach a server before its new replicas are made elsewhere.
	cutOffAfter = time.Minute
	// cutOffFor is how long such a server then gets no replicas, unless it restarts.
	cutOffFor = 15 * time.Minute
)

var cutOffProblem = problem.New(problem.ChunkserverUnreachable, problem.Subject{}, "other chunkservers do not reach it").
	Explained("", "check its --advertise-peer and the firewall, and start it again")

// reach detects a server that reports to the MDS, but that no leader of a copyset can reach.
type reach struct {
	// unreachedSince is since when leaders have failed to reach the server. until is when it stops counting as cut off.
	unreachedSince, until time.Time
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
		known.unreachedSince = time.Time{}
	case known.unreachedSince.IsZero():
		known.unreachedSince = now
	case now.Sub(known.unreachedSince) >= cutOffAfter:
		known.until = now.Add(cutOffFor)
	}
	return known
}
