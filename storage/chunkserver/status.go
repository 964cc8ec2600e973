package chunkserver

import (
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

// briefTrouble, in bytes, is where a brief status cuts the description of trouble.
const briefTrouble = 200

// statusMessage returns the status of the server for GetServerStatus, without the replicas if brief is set.
func (s *reporter) statusMessage(brief bool) *pb.ServerStatus {
	used, free := s.space.usage()
	problems, _ := s.problems()
	m := &pb.ServerStatus{
		Server: uint32(s.id()), Uuid: s.dir.identity.UUID, Incarnation: s.incarnation, Zone: s.opts.Zone, Pool: s.dir.identity.Pool.Name,
		Pid: int64(os.Getpid()), Trouble: describe(problems), Draining: s.draining.Load(),
		UsedBytes: used, FreeBytes: free, LogBytes: s.raftLog.Bytes(),
		SyncNs: int64(max(s.watch.syncTime(), 1)), Full: s.space.full.Load(),
		MdsAwaySinceNs: s.mdsAway.Load(), Metadata: pb.ProgressOf(s.metadata.newest()), Follows: s.metadata.isFresh(),
		Unwell: s.trouble.Except(troubleSpace, troubleSlow, troubleProgress),
	}
	m.Digests, m.Snapshots, m.Clones, m.Reverts = true, true, true, true // 0.5.0 reads these until it knows the cluster version
	if brief {
		m.Trouble = m.Trouble[:min(len(m.Trouble), briefTrouble)]
		m.Trouble = plain.Valid(m.Trouble)
		return m
	}
	m.Problems = problem.ListOf(problems...).Encode()
	for _, id := range s.hosts.ids() {
		m.Replicas = append(m.Replicas, pb.ReplicaOf(s.replicaStatus(id)))
	}
	return m
}

func (s *reporter) makeReport() backend.Report {
	number := s.reports.Add(1) // first, so that nothing in the report is older than its number
	used, free := s.space.usage()
	r := backend.Report{
		Server: s.id(), UUID: s.dir.identity.UUID, Process: s.process, Number: number, UsedBytes: used, FreeBytes: free,
		ReserveBytes: s.space.reserved.Load(), Machine: s.opts.Machine, Medium: s.opts.Medium,
		Draining: s.draining.Load(), Metadata: s.metadata.newest(), Version: version.Current, Program: version.Program(), TimeScale: int(s.scale),
	}
	problems, onlyLostData := s.problems()
	r.Trouble, r.Problems, r.OnlyLostData = describe(problems), problem.ListOf(problems...), onlyLostData
	all, near := s.replicas.operations()
	s.loads.update(time.Now(), all)
	s.nearLoads.update(time.Now(), near)
	for _, id := range s.hosts.ids() {
		r.Replicas = append(r.Replicas, s.replicaStatus(id))
	}
	return r
}

// replicaStatus returns the status of a replica, which may be one that does not serve.
func (s *reporter) replicaStatus(id backend.CopysetID) backend.ReplicaStatus {
	if r := s.replicas.get(id); r != nil {
		st := r.Status()
		st.Copyset, st.Bytes, st.Load = id, s.space.usageOf(id), s.loads.of(id)
		st.NearLoad = s.nearLoads.of(id)
		// Pulled is optional, because test replicas have none.
		if p, ok := r.(interface{ Pulled() int64 }); ok && st.State == backend.ReplicaCatchingUp {
			st.Bytes = max(st.Bytes, p.Pulled()*copyset.BlockBytes)
		}
		return st
	}
	return backend.ReplicaStatus{Copyset: id, State: backend.ReplicaDamaged}
}

// ownProblem returns a problem of this server. The code that judges the cluster's health adds its name, what it means,
// and what helps.
func ownProblem(kind problem.Kind, format string, args ...any) problem.Problem {
	return problem.New(kind, problem.Subject{}, format, args...)
}

// problems returns what is wrong with the server and its replicas, and whether lost data is all of that.
func (s *reporter) problems() (all []problem.Problem, onlyLostData bool) {
	all = s.trouble.Problems()
	works := len(all) == 0
	for _, id := range s.replicas.ids() {
		// Problem is optional, because test replicas have none.
		r, ok := s.replicas.get(id).(*copyset.Replica)
		if !ok {
			continue
		}
		if p := r.Problem(); p.Kind != "" {
			works = works && r.Works()
			p.What = fmt.Sprintf("%v: %s", id, p.What)
			all = append(all, p)
		}
	}
	return all, works && len(all) > 0
}

// describe joins problems into one text, "" for none.
func describe(problems []problem.Problem) string {
	return strings.Join(each.Map(problems, problem.Problem.Sentence), "; ")
}
