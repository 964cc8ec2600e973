package raftnet

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend"
)

var errLogRequired = errors.New("the candidate's log ends before entries that this voter may have acknowledged")

// RequireLog keeps this replica from voting for any candidate, itself included, whose log ends before the position.
// Call it before raft starts, and afterwards only with an earlier position.
func (g *Group) RequireLog(p backend.LogPosition) { g.required.Store(&p) }

func (g *Group) lacksRequiredLog(lastTerm, lastIndex uint64) bool {
	p := g.required.Load()
	return p != nil && backend.LogPosition{Term: lastTerm, Index: lastIndex}.Before(*p)
}
