package copyset

import (
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftgroup"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
	"github.com/opencurve/curve-nbd/backend/internal/raftnode"
)

func (r *Replica) nodeOptions(log groupLog) raftnode.Options {
	return raftnode.Options{
		Group: r.opts.ID, Self: r.opts.Self, Heartbeat: r.opts.Heartbeat, Trailing: max(r.opts.TrailingLogs, 1),
		Machine: fsm{r}, Log: committedLog{log, r}, Snapshots: r.snaps, Links: pacedNet{r.net, r},
		Role: &role{Replica: r}, Failed: r.fail, Logger: r.slog,
	}
}

// startRaft starts raft. If this replica is a founder, it first writes the first configuration.
func (r *Replica) startRaft() error {
	if len(r.opts.Founders) > 0 {
		if err := r.bootstrap(); err != nil {
			return err
		}
	}
	if r.opts.Leaderless {
		if err := r.skipUsedTerms(); err != nil {
			return err
		}
	}
	if err := r.inheritPromises(); err != nil {
		return err
	}
	if r.opts.Alone {
		if err := r.goOnAlone(); err != nil {
			return err
		}
	}
	return r.node.Start()
}

// inheritPromises keeps members that missed the removal of an earlier replica from counting on this one. With
// their old configuration, they could form a quorum with it, and overwrite entries that were committed since.
func (r *Replica) inheritPromises() error {
	at, key := r.opts.RemovedAt, []byte(raftgroup.KeyTerm)
	r.net.RequireLog(at)
	if storedNumber(r.log, key) >= at.Term {
		return nil
	}
	return r.log.SetUint64(key, at.Term)
}

// bootstrap writes the first configuration, unless the replica has a log already.
func (r *Replica) bootstrap() error {
	has, err := raft.HasExistingState(r.log, r.log, r.snaps)
	if err != nil || has {
		return err
	}
	var servers []raft.Server
	for _, id := range r.opts.Founders {
		servers = append(servers, raft.Server{ID: raftnet.PeerID(id), Address: raftnet.PeerAddress(id)})
	}
	conf := raftnode.Config(r.opts.Self, r.opts.Heartbeat, r.slog)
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
