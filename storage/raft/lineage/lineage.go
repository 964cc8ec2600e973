// Package lineage finds out whether a copy of some data has gone back in time, as after a restore from a backup.
//
// A history is a sequence of numbered changes, each made by a writer whose id is never reused. A witness remembers
// one change. Index and writer together say whether a history has that change, however many it has made since:
//
//	history                      index        writer                    witness
//	the raft log of a copyset    entry        raft term                 another replica
//	the metadata                 change       an MDS in one term        a chunkserver, or another MDS
//	a chunkserver's directory    start        that start's random id    the MDS
package lineage

import "slices"

// Mark is one change.
type Mark struct {
	Index, Writer uint64
	// Era counts how often an operator had chosen to go on without lost changes.
	Era uint64
}

// Run is the changes of one writer, from First to Last.
type Run struct{ Writer, First, Last uint64 }

// History is what a copy remembers of its changes.
type History struct {
	Runs []Run
	// Since is the oldest change that it remembers, and Last the newest that it has.
	Since, Last uint64
	// Era is that of the newest change.
	Era uint64
}

// Verdict says how the change that a witness knows relates to a history.
type Verdict uint8

// The verdicts.
const (
	// Contained: the history has the change, so the witness is not ahead of it.
	Contained Verdict = iota
	// Forgotten: the history does not remember that far back.
	Forgotten
	// Ahead: the history ends before the change.
	Ahead
	// Diverged: the history has another change in its place.
	Diverged
	// Superseded: the history lacks the change, but an operator has since chosen to go on with this history.
	Superseded
)

// Compare says whether a history has the change of a witness.
func Compare(h History, m Mark) Verdict {
	byWriter := func(r Run) bool { return r.Writer == m.Writer }
	switch {
	case slices.ContainsFunc(h.Runs, func(r Run) bool { return byWriter(r) && r.First <= m.Index && m.Index <= r.Last }):
		return Contained
	case m.Index <= h.Last && m.Index < h.Since && !slices.ContainsFunc(h.Runs, byWriter):
		return Forgotten
	case h.Era > m.Era:
		return Superseded
	case m.Index > h.Last:
		return Ahead
	}
	return Diverged
}

// Action is what follows from a verdict.
type Action uint8

// The actions.
const (
	// Trust the history: nothing shows that it has lost a change.
	Trust Action = iota
	// Refuse the history: it has gone back in time. The witness keeps its data, and does not follow.
	Refuse
	// Discard the data of the witness, and copy those of the history.
	Discard
)

// actions never discards newer data unless an operator has decided so.
var actions = [...]Action{Contained: Trust, Forgotten: Trust, Ahead: Refuse, Diverged: Refuse, Superseded: Discard}

// Action returns what to do.
func (v Verdict) Action() Action { return actions[v] }
