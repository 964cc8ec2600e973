package raftnode

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// leader knows who leads a raft group. Register Observe with raft, and then call catchUp.
type leader struct {
	// Changed wakes when the leader or the term may have changed.
	Changed waits.Broadcast

	elected atomic.Uint64
	mu      sync.Mutex // guards the fields below
	leader  backend.ServerID
	term    uint64
}

// Observe is the filter of a raft.Observer. Raft calls it on its own goroutines.
func (l *leader) Observe(o *raft.Observation) bool {
	switch data := o.Data.(type) {
	case raft.RaftState:
		if data == raft.Leader {
			l.elected.Store(o.Raft.CurrentTerm())
		}
	case raft.LeaderObservation:
		l.ask(o.Raft)
	}
	return false
}

// catchUp learns what happened before Observe was registered.
func (l *leader) catchUp(rf *raft.Raft) {
	if rf.State() == raft.Leader {
		l.elected.CompareAndSwap(0, rf.CurrentTerm())
	}
	l.ask(rf)
}

// ask asks raft who leads. The data of an observation is not reliable for that: raft changes its leader on two
// goroutines, so two observations may arrive in the wrong order.
func (l *leader) ask(rf *raft.Raft) {
	l.mu.Lock()
	term := rf.CurrentTerm()
	_, id := rf.LeaderWithID()
	for again := rf.CurrentTerm(); again != term; again = rf.CurrentTerm() {
		term = again
		_, id = rf.LeaderWithID()
	}
	l.leader, l.term = raftnet.ParsePeer(id), term
	l.mu.Unlock()
	l.Changed.Wake()
}

// known returns the leader, 0 for none, and the term.
func (l *leader) known() (backend.ServerID, uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leader, l.term
}

// Elected returns the term of the last election that this member won. It is noted at that moment, as
// raft may be in another term later.
func (l *leader) Elected() uint64 { return l.elected.Load() }
