package copyset

import (
	"fmt"
	"math"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftgroup"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
)

func (r *Replica) raftConfig() *raft.Config {
	return &raft.Config{
		ProtocolVersion:    raft.ProtocolVersionMax,
		LocalID:            raftnet.PeerID(r.opts.Self),
		HeartbeatTimeout:   r.opts.Heartbeat,
		ElectionTimeout:    r.opts.Heartbeat,
		LeaderLeaseTimeout: r.opts.Heartbeat,
		// While there are no changes, a follower learns of the last commit only after this time.
		// After a link has broken, raft sends the entries in flight again at this pace, and
		// MaxAppendEntries at a time to a follower that is behind.
		CommitTimeout:    200 * time.Millisecond,
		MaxAppendEntries: 128,
		BatchApplyCh:     true,
		ShutdownOnRemove: false,
		TrailingLogs:     max(r.opts.TrailingLogs, 1),
		// The chunkserver decides when to take raft snapshots.
		SnapshotInterval:         24 * time.Hour,
		SnapshotThreshold:        math.MaxUint64,
		NoSnapshotRestoreOnStart: true,
		NoLegacyTelemetry:        true,
		NotifyCh:                 r.leader.notify,
		Logger:                   raftgroup.NewLogger(r.slog),
	}
}

// startRaft starts raft. If this replica is a founder, it first writes the first configuration.
func (r *Replica) startRaft() error {
	conf := r.raftConfig()
	if len(r.opts.Founders) > 0 {
		if err := r.bootstrap(conf); err != nil {
			return err
		}
	}
	if r.opts.Leaderless {
		if err := r.skipUsedTerms(); err != nil {
			return err
		}
	}
	if r.opts.Alone {
		if err := r.goOnAlone(); err != nil {
			return err
		}
	}
	rf, err := raft.NewRaft(conf, fsm{r}, heldLog{r.log, r}, &raftgroup.Ballots{StableLog: r.log, Hold: r.hold}, r.snaps, pacedNet{r.net, r})
	if err != nil {
		return err
	}
	rf.RegisterObserver(raft.NewObserver(nil, false, r.leader.Observe))
	r.raft.Store(rf)
	r.net.OnElectionTimeout(r.setElectionTimeout)
	r.leader.CatchUp(rf)
	r.configureNet()
	return nil
}

// setElectionTimeout sets how long an election waits for votes at least. Raft's own timeout is the
// minimum.
func (r *Replica) setElectionTimeout(d time.Duration) {
	rf := r.raft.Load()
	conf := rf.ReloadableConfig()
	conf.ElectionTimeout = max(r.opts.Heartbeat, d)
	if err := rf.ReloadConfig(conf); err != nil {
		r.slog.Error("cannot change raft's election timeout", "to", d, "err", err)
	}
}

// bootstrap writes the first configuration, unless the replica has a log already.
func (r *Replica) bootstrap(conf *raft.Config) error {
	has, err := raft.HasExistingState(r.log, r.log, r.snaps)
	if err != nil || has {
		return err
	}
	var servers []raft.Server
	for _, id := range r.opts.Founders {
		servers = append(servers, raft.Server{ID: raftnet.PeerID(id), Address: raftnet.PeerAddress(id)})
	}
	if err := raft.BootstrapCluster(conf, r.log, r.log, r.snaps, r.net, raft.Configuration{Servers: servers}); err != nil {
		return err
	}
	return r.log.WaitDurable(1)
}

// goOnAlone appends a configuration with this replica as the only member. Raft goes by the newest one in
// its log, so the replica elects itself, and commits all that it has.
func (r *Replica) goOnAlone() error {
	last, err := r.log.LastIndex()
	if err != nil {
		return err
	}
	if m := r.snaps.newest(); m != nil {
		last = max(last, m.Index)
	}
	if last == 0 {
		return fmt.Errorf("%w: the replica is empty", backend.ErrInvalid)
	}
	term, err := r.log.GetUint64([]byte(raftgroup.KeyTerm))
	if err != nil {
		return fmt.Errorf("term: %w", err)
	}
	term = chosenTerm(term)
	if err := r.log.SetUint64([]byte(raftgroup.KeyTerm), term); err != nil {
		return err
	}
	conf := raft.Configuration{Servers: []raft.Server{{ID: raftnet.PeerID(r.opts.Self), Address: raftnet.PeerAddress(r.opts.Self)}}}
	entry := &raft.Log{Index: last + 1, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)}
	if err := r.log.StoreLog(entry); err != nil {
		return err
	}
	return r.log.WaitDurable(entry.Index)
}

// configureNet gives the net the voters that this replica knows.
func (r *Replica) configureNet() {
	if rf := r.raft.Load(); rf != nil {
		voters, _ := membersOf(rf.GetConfiguration().Configuration())
		r.net.Configure(voters)
	}
}

// membersOf returns the voters and learners of a configuration.
func membersOf(c raft.Configuration) (voters, learners []backend.ServerID) {
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, raftnet.ParsePeer(s.ID))
		} else {
			learners = append(learners, raftnet.ParsePeer(s.ID))
		}
	}
	return voters, learners
}
