//go:build planted && !race

package simcluster

import (
	"sync"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// bug is a fault that a test puts into the product, to see that the simulation finds it.
type bug string

// These bugs take one of the product's defences against the raft library away.
const (
	// placeholderSent: the entry that stands for a raft snapshot is sent like any other.
	placeholderSent bug = "placeholder-sent"
	// heartbeatHandlerUsed: heartbeats of the current term go to raft's handler, beside its main goroutine.
	heartbeatHandlerUsed bug = "heartbeat-handler-used"
	// noRestart: raft goes on after an installation, with the last index of the log that it has dropped.
	noRestart bug = "no-restart"
)

// productBugs are the bugs that are in the product's code.
var productBugs = map[bug]planted.Bug{
	"forget-clone-base":         planted.ForgetCloneBase,
	"catch-up-needs-every-file": planted.CatchUpNeedsEveryFile,
	"forget-changes":            planted.ForgetChanges,
	"trust-lease":               planted.TrustLease,
	"serve-unverified":          planted.ServeUnverified,
	"drop-log-tail":             planted.DropLogTail,
	"read-behind":               planted.ReadBehind,
	"read-cut-off":              planted.ReadCutOff,
	"switch-changed":            planted.SwitchChanged,
}

func (b bug) known() bool {
	return b == "" || b == placeholderSent || b == heartbeatHandlerUsed || b == noRestart || productBugs[b] != planted.NoBug
}

func (b bug) plant(n *raftnode.Node, links raftnode.Links) raftnode.Links {
	switch b {
	case placeholderSent:
		return unmarkingLinks{links}
	case heartbeatHandlerUsed:
		return &fastPathLinks{Links: links, node: n, closed: make(chan struct{})}
	case noRestart:
		return unrestartedLinks{links}
	}
	return links
}

type unmarkingLinks struct{ raftnode.Links }

func (l unmarkingLinks) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	for _, e := range req.Entries {
		e.Extensions = nil
	}
	return l.Links.AppendEntries(id, to, req, resp)
}

type unrestartedLinks struct{ raftnode.Links }

func (unrestartedLinks) OnInstalled(func(resume func())) {}

type fastPathLinks struct {
	raftnode.Links
	node   *raftnode.Node
	closed chan struct{}

	once    sync.Once
	toRaft  chan raft.RPC
	mu      sync.Mutex
	handler func(raft.RPC)
}

func (l *fastPathLinks) SetHeartbeatHandler(fn func(raft.RPC)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handler = fn
}

func (l *fastPathLinks) Consumer() <-chan raft.RPC {
	l.once.Do(func() {
		l.toRaft = make(chan raft.RPC, 1024)
		go l.divert()
	})
	return l.toRaft
}

func (l *fastPathLinks) divert() {
	for {
		select {
		case <-l.closed:
			return
		case rpc := <-l.Links.Consumer():
			a, _ := rpc.Command.(*raft.AppendEntriesRequest)
			if _, term := l.node.Leader(); a == nil || a.Term != term || a.PrevLogEntry != 0 || len(a.Entries) > 0 {
				l.toRaft <- rpc
				continue
			}
			l.mu.Lock()
			go l.handler(raft.RPC{Command: a, RespChan: make(chan raft.RPCResponse, 1)})
			l.mu.Unlock()
			rpc.Respond(&raft.AppendEntriesResponse{Term: a.Term, Success: true}, nil)
		}
	}
}

func (l *fastPathLinks) Close() error {
	close(l.closed)
	return l.Links.Close()
}
