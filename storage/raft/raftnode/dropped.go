package raftnode

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
)

// A member whose log has dropped its last write may have acknowledged the entries in it: see raftlog.Dropped. With its
// vote, a leader without them could be elected. So it helps to elect only a candidate whose log reaches as far as its
// own may have. If no log does, that requirement is lowered to the end of a leader's log or, once all voters have
// answered, to the end of the longest log. An entry beyond that is on no replica.

var (
	tailDropped = planted.MarkRare("raft: a member starts without the last write to its log")
	askAgain    = timing.Backoff{First: 20 * time.Millisecond, Last: time.Second}
)

// requireDropped restricts the votes of this member before raft starts, and returns the end that it requires.
func (n *Node) requireDropped() (end backend.LogPosition) {
	if !planted.DropLogTail.Planted() {
		end = raftlog.Dropped(n.opts.Log)
	}
	n.opts.Links.RequireLog(end.Later(n.opts.Required))
	return end
}

// regainDropped lowers the required end as the voters answer. It returns when this member's own log reaches it.
func (n *Node) regainDropped(end backend.LogPosition) {
	tailDropped.Reached()
	defer n.awaited.Store(nil)
	var warn sync.Once
	for pause := askAgain.First; n.LogEnd().Before(end); pause = askAgain.After(pause) {
		longest, silent := n.askLogEnds()
		if len(silent) == 0 && longest.Before(end) {
			end = longest
			n.setDropped(end)
			continue
		}
		n.awaited.Store(&silent)
		if len(silent) > 0 && pause == askAgain.Last {
			warn.Do(func() {
				n.opts.Logger.Warn("the last write to the raft log was torn or damaged: waiting for the voters that may have its entries", "silent", silent)
			})
		}
		if !waits.Sleep(n.life, pause) {
			return
		}
	}
	n.setDropped(backend.LogPosition{})
}

func (n *Node) setDropped(end backend.LogPosition) {
	n.opts.Links.RequireLog(end.Later(n.opts.Required))
	// If this fails, the next start asks again.
	_ = waits.Call(n.life, nil, func() error { return n.opts.Log.SetAll(raftlog.DroppedPair(end)) })
}

// askLogEnds returns where the leader's log ends. Without a leader it returns the end of the longest log among the voters,
// and those that have not answered.
func (n *Node) askLogEnds() (longest backend.LogPosition, silent []backend.ServerID) {
	ctx, cancel := context.WithTimeout(n.life, n.opts.Times.Ask)
	defer cancel()
	if leader, _ := n.Leader(); leader != 0 && leader != n.opts.Self {
		if end, err := n.opts.LogEndOf(ctx, leader); err == nil {
			return end, nil
		}
	}
	others := slices.DeleteFunc(n.Voters(), func(id backend.ServerID) bool { return id == n.opts.Self })
	ends := waits.Gather(others, func(id backend.ServerID) (backend.LogPosition, bool) {
		end, err := n.opts.LogEndOf(ctx, id)
		return end, err == nil
	})
	longest = n.LogEnd()
	for _, id := range others {
		end, answered := ends[id]
		longest = longest.Later(end)
		if !answered {
			silent = append(silent, id)
		}
	}
	return longest, silent
}

// AwaitedVoters returns the voters that do not answer, and may have entries that this member has lost.
func (n *Node) AwaitedVoters() []backend.ServerID {
	if silent := n.awaited.Load(); silent != nil {
		return *silent
	}
	return nil
}

// LogEnd returns the last entry of the log. It is zero if there is none, or if it cannot be read.
func (n *Node) LogEnd() backend.LogPosition {
	var last raft.Log
	if n.log.SnapshotLog.GetLog(n.LastIndex(), &last) != nil {
		return backend.LogPosition{}
	}
	return backend.LogPosition{Term: last.Term, Index: last.Index}
}
