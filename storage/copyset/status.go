package copyset

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// LogEnd returns the index behind the last entry of a replica that is not open, 0 if that is not known. Entries that a
// raft snapshot covers count too.
func LogEnd(fsys disk.FS, dir string, log interface{ LastIndex() (uint64, error) }) uint64 {
	last, err := log.LastIndex()
	if err != nil {
		return 0
	}
	last = max(last, newestSnapshot(fsys, dir).Index)
	if last == 0 {
		return 0
	}
	return last + 1
}

// Status returns what the chunkserver reports to the MDS. It does not wait for the disk.
func (r *Replica) Status() backend.ReplicaStatus {
	s := backend.ReplicaStatus{Copyset: r.opts.ID, State: backend.ReplicaOK, Applied: r.applied.Load(), NewestChunk: r.state.Chunks.NewestID()}
	s.LogFull, s.Lost = r.logFull.Load(), r.repairs.lost.ranges()
	s.StateFill = r.stateFill()
	s.Leader, s.Term = r.node.Leader()
	s.AwaitsVoter = s.Leader == 0 && len(r.node.AwaitedVoters()) > 0
	if r.installing.Load() || r.installs.unfinished() || r.failed.Load() != nil || r.files.pending.Load() {
		s.State = backend.ReplicaCatchingUp
	}
	// Report the committed configuration, not raft's newest, whose entry may still be lost. The MDS wipes the replica
	// of a removed member, with its log and its votes.
	if conf := r.members.committedConf.Load(); conf != nil {
		s.Voters, s.Learners = raftnode.MembersOf(*conf)
	}
	// These are read last, so that Committed includes the entry of that configuration. Raft learns a little
	// later than the state machine that a raft snapshot is installed.
	s.Committed, s.LogEnd = r.node.CommitIndex(), max(r.node.LastIndex(), s.Applied)+1
	return s
}

// Alone says whether this replica is the only voter by the newest configuration in its log.
func (r *Replica) Alone() bool { return r.node.Alone() }

// Trouble describes what keeps this replica from applying entries, or what data is lost, "" for
// nothing.
func (r *Replica) Trouble() string { return r.Problem().What }

// Problem returns what keeps this replica from applying entries, or what data is lost, the zero value for nothing.
func (r *Replica) Problem() problem.Problem {
	if err := r.failure(); err != nil {
		return problem.New(problem.ReplicaFailed, problem.Subject{}, "%v", err)
	}
	if p := r.trouble.Load(); p != nil {
		return *p
	}
	if silent := r.node.AwaitedVoters(); len(silent) > 0 && r.Leaderless() {
		return problem.New(problem.DataAwaited, problem.Subject{}, "the last write to the raft log was torn or damaged, and %s may have the only copy: "+
			"start it, or use `curve-nbd copyset recover %d` if it is lost", serverList(silent), uint32(r.opts.ID))
	}
	return r.repairs.lost.problem()
}

// AwaitedPeers returns the peers that may have the only good copy of blocks that are damaged here.
func (r *Replica) AwaitedPeers() []backend.ServerID {
	_, awaited := r.repairs.lost.split()
	return awaitedPeers(awaited)
}

// Works says that nothing keeps this replica from applying entries. It may have lost data.
func (r *Replica) Works() bool { return r.failed.Load() == nil && r.trouble.Load() == nil }

// Leaderless says whether this replica knows of no leader that serves.
func (r *Replica) Leaderless() bool {
	leader, _ := r.node.Leader()
	return r.lead.Load() == nil && (leader == 0 || leader == r.opts.Self)
}
