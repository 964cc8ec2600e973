package chunkstore

import "github.com/opencurve/curve-nbd/internal/planted"

// plantedBugs is a set of bugs that tests switch on, to show that they find them.
type plantedBugs uint32

const (
	skipDirtyMark plantedBugs = 1 << iota
	skipTableWrite
	skipDirSync
	skipOpenSync
	skipDataSync
	skipReconcile
	closeUnsynced
	skipInherited
	skipHiding
	entriesFirst
	mergeUnsynced
	lateHiding
	sinkShown
	trustWriteOut
	mergeForgotten
	trustDirectRead
	skipReplay
	replayAfterKill
	skipRevocation
	removeLogged
	overwriteLiveHalf
)

// has is constant false without the build tag planted, so the compiler removes the faulty branches.
func (set plantedBugs) has(bug plantedBugs) bool { return planted.On && set&bug != 0 }
