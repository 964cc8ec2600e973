package copyset

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	moves "github.com/opencurve/curve-nbd/storage/raft/leadership"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

func (r *Replica) nodeOptions(log groupLog) raftnode.Options {
	return raftnode.Options{
		Group: r.opts.ID, Self: r.opts.Self, Times: r.times, Trailing: max(r.opts.TrailingLogs, 1),
		Machine: r.fsm, Log: committedLog{log, r.storage}, Snapshots: r.storage.snaps, Links: pacedNet{r.net, r.members},
		Role: &role{core: r.core, prop: r.prop}, Drain: r.prop.drain, Applied: r.applied.Load, Moves: markedMoves, Failed: r.fail, Logger: r.slog,
		Required: r.opts.RemovedAt, LogEndOf: r.logEndOf,
	}
}

// logEndOf implements raftnode.Options.LogEndOf.
func (c *core) logEndOf(ctx context.Context, server backend.ServerID) (backend.LogPosition, error) {
	h, err := c.opts.Peers.History(ctx, server, c.opts.ID)
	if errors.Is(err, backend.ErrChecksum) {
		return backend.LogPosition{}, nil
	}
	if err != nil || len(h.Terms) == 0 {
		return backend.LogPosition{}, err
	}
	return backend.LogPosition{Term: h.Terms[len(h.Terms)-1].Term, Index: h.Last}, nil
}

var markedMoves = map[moves.Reason]*planted.RarePath{moves.Unready: planted.MarkRare("raft: a new leader cannot apply its log, and hands over")}

// startRaft starts raft. If this replica is a founder, it first writes the first configuration.
func (r *Replica) startRaft() error {
	if len(r.opts.Founders) > 0 {
		if err := r.storage.bootstrap(); err != nil {
			return err
		}
	}
	r.members.loadCommittedConf()
	if r.opts.Leaderless {
		if err := r.storage.skipUsedTerms(); err != nil {
			return err
		}
	}
	if err := r.storage.inheritTerm(); err != nil {
		return err
	}
	if r.opts.Alone {
		if err := r.storage.goOnAlone(); err != nil {
			return err
		}
	}
	return r.node.Start()
}

// inheritTerm raises the stored term to the one in which an earlier replica of this server was removed. Members
// that missed that removal could otherwise form a quorum with this replica under their old configuration, and overwrite
// entries that were committed since. The raft node restricts its votes for the same reason: see
// raftnode.Options.Required.
func (s *raftStorage) inheritTerm() error {
	at, key := s.opts.RemovedAt, []byte(raftnode.KeyTerm)
	if storedNumber(s.log, key) >= at.Term {
		return nil
	}
	return s.log.SetUint64(key, at.Term)
}

// bootstrap writes the first configuration, unless the replica has a log already.
func (s *raftStorage) bootstrap() error {
	has, err := raft.HasExistingState(s.log, s.log, s.snaps)
	if err != nil || has {
		return err
	}
	var servers []raft.Server
	for _, id := range s.opts.Founders {
		servers = append(servers, raft.Server{ID: raftnet.PeerID(id), Address: raftnet.PeerAddress(id)})
	}
	conf := raftnode.Config(s.opts.Self, s.opts.Heartbeat, s.slog)
	if err := raft.BootstrapCluster(conf, s.log, s.log, s.snaps, s.net, raft.Configuration{Servers: servers}); err != nil {
		return err
	}
	return s.log.WaitDurable(1)
}

// goOnAlone appends a configuration with this replica as the only member. Raft uses the newest configuration in its
// log, so the replica elects itself, and commits all that it has.
func (s *raftStorage) goOnAlone() error {
	last, err := s.log.LastIndex()
	if err != nil {
		return err
	}
	if m := s.snaps.newest(); m != nil {
		last = max(last, m.Index)
	}
	if last == 0 {
		return fmt.Errorf("%w: the replica is empty", backend.ErrInvalid)
	}
	term, err := s.log.GetUint64([]byte(raftnode.KeyTerm))
	if err != nil {
		return fmt.Errorf("term: %w", err)
	}
	term = chosenTerm(term)
	if err := s.log.SetUint64([]byte(raftnode.KeyTerm), term); err != nil {
		return err
	}
	conf := raft.Configuration{Servers: []raft.Server{{ID: raftnet.PeerID(s.opts.Self), Address: raftnet.PeerAddress(s.opts.Self)}}}
	entry := &raft.Log{Index: last + 1, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)}
	if err := s.log.StoreLog(entry); err != nil {
		return err
	}
	return s.log.WaitDurable(entry.Index)
}
