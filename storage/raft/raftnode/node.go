package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Node is one member of a raft group. Its methods may be called concurrently.
type Node struct {
	opts Options
	log  *guardedLog
	// raft is nil before Start, and is replaced after each installation of a raft snapshot.
	raft       atomic.Pointer[instance]
	leader     leader
	leadership leadershipState
	judge      judge
	// awaited is the result of AwaitedVoters.
	awaited atomic.Pointer[[]backend.ServerID]
	// configureMu keeps an older configuration from reaching the links after a newer one.
	configureMu sync.Mutex

	// settingsMu guards the settings that change while raft runs. They are kept for a restart.
	settingsMu      sync.Mutex
	electionTimeout time.Duration
	trailing        uint64

	// life ends with Close, and tasks are the Node's goroutines.
	life  context.Context
	stop  context.CancelFunc
	tasks waits.Group
}

// instance is one run of the library.
type instance struct {
	*raft.Raft
	// life ends with the shutdown, or when the log fails. Raft may answer no more futures then.
	life     context.Context
	shutdown func() raft.Future
}

// New returns a Node that does not run yet. Until Start has returned nil, only Leader, Freeze, Claimed and StepDown may
// be called.
func New(o Options) *Node {
	n := &Node{electionTimeout: o.Times.Heartbeat, trailing: o.Trailing}
	n.opts = instrument(n, o)
	n.life, n.stop = context.WithCancel(context.Background())
	n.log = newGuardedLog(n.life, n.opts)
	n.leadership.init()
	n.judge.Times = o.Times
	return n
}

// Start joins the group.
func (n *Node) Start() error {
	n.opts.Links.OnInstalled(func(resume func()) {
		n.spawn(func() {
			defer resume()
			n.restart()
		})
	})
	dropped := n.requireDropped()
	if err := n.startRaft(); err != nil {
		n.stop()
		return err
	}
	if dropped != (backend.LogPosition{}) {
		n.spawn(func() { n.regainDropped(dropped) })
	}
	n.opts.Links.OnElectionTimeout(n.setElectionTimeout)
	n.spawn(n.runLeadership)
	return nil
}

func (n *Node) startRaft() error {
	o := n.opts
	conf := Config(o.Self, o.Times.Heartbeat, o.Logger)
	conf.NotifyCh = n.leadership.notify
	fsm := &machine{BatchingFSM: o.Machine, node: n, started: make(chan struct{})}
	defer close(fsm.started)
	rf, err := n.log.start(func() (*raft.Raft, error) {
		return raft.NewRaft(conf, fsm, n.log, &n.log.ballots, o.Snapshots, transport{votersFirst{candidacy{o.Links, n.leaderIsSilent}, n}, n.log})
	})
	if err != nil {
		return err
	}
	life, stop := context.WithCancel(n.log.working)
	n.raft.Store(&instance{Raft: rf, life: life, shutdown: sync.OnceValue(func() raft.Future {
		stop()
		return rf.Shutdown()
	})})
	rf.RegisterObserver(raft.NewObserver(nil, false, n.observe))
	n.changeSettings(func() {})
	n.leader.catchUp(rf)
	n.configure()
	return nil
}

// restart replaces raft after it has installed a raft snapshot. The links give it no request meanwhile, so the
// state machine is exactly at the raft snapshot, as it is at a start.
func (n *Node) restart() {
	err := n.raft.Load().shutdown().Error()
	if n.life.Err() != nil {
		return
	}
	if err == nil {
		_, err = Align(n.log, n.log.newestSnapshot())
	}
	if err == nil {
		err = n.startRaft()
	}
	if err != nil {
		n.opts.Failed(fmt.Errorf("restart raft after a raft snapshot: %w", err))
	}
}

// Close stops raft and closes the links. Call it once.
func (n *Node) Close() error {
	n.tasks.End(n.stop)
	n.raft.Load().shutdown()
	// Close the links before waiting: raft waits for its replication, which may wait in the links for a dead peer.
	err := n.opts.Links.Close()
	close(n.log.unlinked)
	n.tasks.Wait()
	return errors.Join(err, n.raft.Load().shutdown().Error()) // a restart may have replaced it
}

// spawn starts a goroutine, unless the Node is closing.
func (n *Node) spawn(task func()) { n.tasks.Start(n.life, task) }

// Freeze makes the Node refuse all changes of its entries from now on.
func (n *Node) Freeze() { n.log.frozen.Store(true) }

// SetTrailing sets how many entries a raft snapshot leaves in the log.
func (n *Node) SetTrailing(entries uint64) { n.changeSettings(func() { n.trailing = entries }) }

func (n *Node) setElectionTimeout(d time.Duration) {
	n.changeSettings(func() { n.electionTimeout = max(n.opts.Times.Heartbeat, d) })
}

// changeSettings calls change, and passes the settings on to raft.
func (n *Node) changeSettings(change func()) {
	n.settingsMu.Lock()
	defer n.settingsMu.Unlock()
	change()
	rf := n.raft.Load()
	conf := rf.ReloadableConfig()
	conf.ElectionTimeout, conf.TrailingLogs = n.electionTimeout, n.trailing
	if err := rf.ReloadConfig(conf); err != nil {
		n.opts.Logger.Error("cannot change raft's settings", "election_timeout", n.electionTimeout, "err", err)
	}
}

// Propose gives raft an entry, and does not wait: the state machine gets it if it is committed.
func (n *Node) Propose(data []byte) { n.raft.Load().ApplyLog(raft.Log{Data: data}, 0) }

// Commit proposes an entry and waits until it is applied here. It returns what the state machine has returned,
// if that is an error, as outcome. After an err, the entry may still be committed.
func (n *Node) Commit(data []byte) (outcome, err error) {
	rf := n.raft.Load()
	entry := rf.ApplyLog(raft.Log{Data: data}, 0)
	if err := await(rf.life, entry); err != nil {
		return nil, err
	}
	outcome, _ = entry.Response().(error)
	return outcome, nil
}

// Barrier waits until this leader has applied all entries of its log.
func (n *Node) Barrier() error {
	rf := n.raft.Load()
	return await(rf.life, rf.Barrier(0))
}

// Snapshot takes a raft snapshot if entries were applied since the last one, and compacts the log.
func (n *Node) Snapshot() error {
	rf := n.raft.Load()
	err := await(rf.life, futureFunc(func() error { return rf.Snapshot().Error() }))
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return err
}

// futureFunc is a future for a call of raft that may block before it returns one.
type futureFunc func() error

func (f futureFunc) Error() error { return f() }

// Term returns raft's current term.
func (n *Node) Term() uint64 { return n.raft.Load().CurrentTerm() }

// LastIndex returns the last entry of the log, or of the raft snapshot if the log is empty.
func (n *Node) LastIndex() uint64 { return n.raft.Load().LastIndex() }

// CommitIndex returns the last entry that is known to be committed. It is 0 after a start or an installation
// until the leader has sent its own.
func (n *Node) CommitIndex() uint64 { return n.raft.Load().CommitIndex() }

// AppliedIndex returns the last entry that raft has queued for the state machine.
func (n *Node) AppliedIndex() uint64 { return n.raft.Load().AppliedIndex() }

// LeaderHeard returns when this follower last heard of its leader. It advances during an installation too.
func (n *Node) LeaderHeard() time.Time { return n.opts.Links.LeaderHeard() }
