// Package health makes the one list of problems that every view of an installation shows.
//
// Problems are made where their cause is known: in chunkservers, MDS and gateways, and by package topology, which
// evaluates the cluster from their reports. This package joins those lists. It adds what only the whole picture shows,
// such as a dead machine, says where each subject is and which command helps there, and applies the mutes. The
// commands, the gateways' views and the leading MDS all call Evidence.Problems, so they cannot disagree about the same
// facts.
package health

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// FullShare is the used share of all storage from which it is a problem.
const FullShare = 0.95

// Evidence is what one viewer knows. Each part may be missing.
type Evidence struct {
	// Cluster is the status of the servers, and Gateways the list of gateways.
	Cluster  topology.Status
	Gateways []roster.Gateway
	// Own are the problems of the viewer, if it is a gateway, after Located. Reports are those of other gateways.
	Own     []problem.Problem
	Reports []*pb.LoadReport
	Records Records
}

// Problems returns what is wrong: first with the cluster's servers, then with gateways and their volumes. Muted problems
// come last. A problem that several parts report is listed once.
func (e Evidence) Problems(now time.Time) []problem.Problem {
	all := e.machinesDown(slices.Concat(e.withRefusals(e.Cluster.Problems), e.lateServers(), e.lostGateways()), now)
	all = slices.Concat(all, e.clockProblems(), e.certificateProblems(now.Add(-e.Cluster.ClockAhead)), e.fullPools())
	// The viewer's own problems take precedence over what the MDS has heard of them.
	all = append(addNew(slices.Clone(e.Own), all)[len(e.Own):], e.Own...)
	for _, r := range e.Reports {
		// The last report of a gateway is kept for some seconds after it has stopped.
		if !slices.ContainsFunc(e.Gateways, func(g roster.Gateway) bool { return g.Owner == string(r.Owner) && g.State != roster.Online }) {
			all = addNew(all, reported(r))
		}
	}
	for i, p := range all {
		all[i] = e.withRemedy(p)
	}
	return e.Records.Mutes.apply(all, now)
}

// addNew adds the problems of one source, unless an earlier source has reported them.
func addNew(all, more []problem.Problem) []problem.Problem {
	known := make(map[problem.Key]bool, len(all))
	for _, p := range all {
		known[p.Key()] = true
	}
	for _, p := range more {
		if !known[p.Key()] {
			all = append(all, p)
		}
	}
	return all
}

// Status returns the cluster with the site of each server, and with the Problems.
func (e Evidence) Status(now time.Time) topology.Status {
	s := e.Cluster
	s.MDS, s.Chunkservers = slices.Clone(s.MDS), slices.Clone(s.Chunkservers)
	for i, m := range s.MDS {
		s.MDS[i].Host = e.Records.server(m.ID, m.Address).Site.Machine
	}
	for i := range s.Chunkservers {
		c := &s.Chunkservers[i]
		at := e.Records.server(c.ID, c.Address).Site
		c.Host, c.Disk, c.Device, c.Serial = at.Machine, at.Disk, at.Device, at.Serial
	}
	s.SetProblems(e.Problems(now))
	return s
}

// Located returns the problems of a gateway with its site. An empty subject stands for the gateway itself.
func Located(own []problem.Problem, at site.Site) []problem.Problem {
	own = slices.Clone(own)
	for i, p := range own {
		switch {
		case p.Subject.Type == "":
			own[i].Subject = at.Locate(problem.Gateway.Named(at.Machine))
		case p.Kind == problem.SnapshotsFailing || p.Kind == problem.BackupFailing || p.Kind == problem.BackupUnlocked: // every gateway knows the schedules and tasks
		case p.Subject.Type == problem.Volume || p.Subject.Type == problem.BackupPlace:
			own[i].Subject.Machine = at.Machine
		}
	}
	return own
}

// fullPools judges each pool alone, so that a full one does not hide behind an empty one.
func (e Evidence) fullPools() (found []problem.Problem) {
	if len(e.Cluster.Pools) == 0 {
		return StorageFull(problem.WholeCluster(), e.Cluster.Capacity())
	}
	for _, p := range e.Cluster.Pools {
		found = append(found, StorageFull(problem.Pool.Named(p.Name), p.Capacity)...)
	}
	return found
}

// StorageFull returns the problem of storage that is nearly used up, if it is.
func StorageFull(subject problem.Subject, c topology.Capacity) []problem.Problem {
	share := float64(c.UsedBytes) / float64(max(c.UsableBytes, 1))
	if c.UsableBytes == 0 || share < FullShare {
		return nil
	}
	what := "the storage"
	if subject.Type == problem.Pool {
		what = "pool " + subject.Name
	}
	p := problem.New(problem.StorageFull, subject, "%s is %.0f %% full", what, 100*share)
	p.Facts.UsedPercent = int(100 * share)
	return []problem.Problem{p.Explained("writes fail when it is full", "add space, or remove snapshots and volumes")}
}

// lateServers reports chunkservers in the seconds before the MDS calls them down, in which clients already fail over.
func (e Evidence) lateServers() (found []problem.Problem) {
	for _, c := range e.Cluster.Chunkservers {
		isSilence := func(p problem.Problem) bool { return p.Subject.Name == c.ID && slices.Contains(silences, p.Kind) }
		if c.Late && c.Condition() != down && c.MaintainedUntil == "" && c.Copysets > 0 && !slices.ContainsFunc(e.Cluster.Problems, isSilence) {
			found = append(found, problem.New(problem.ChunkserverLate, problem.Chunkserver.Named(c.ID), "chunkserver %s has missed heartbeats", c.ID).
				Explained("it may be down; other replicas take over its copysets", "check its process, and the network to "+c.Address))
		}
	}
	return found
}

// down is the state of an MDS or a chunkserver that does not run.
const down = "down"
