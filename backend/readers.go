package backend

import (
	"fmt"
	"time"
)

// Position names a committed entry of a copyset's raft log. A replica has reached it once it has applied an entry with
// at least that index and at least that term. The index alone would not do: after `copyset recover`, a replica that
// was given up has other entries under the same indexes.
type Position struct{ Term, Index uint64 }

// IsZero reports whether p names no entry.
func (p Position) IsZero() bool { return p.Index == 0 }

// Readers is a Replicas whose followers serve reads: see Op.After.
type Readers interface {
	// ChooseReader returns the replica that should serve a read of some bytes, and a value for Op.Timeout. It does not
	// choose failed, unless that is the leader and no other replica will do. It never blocks, and calls no RouteWatcher.
	ChooseReader(leader ServerID, peers []ServerID, failed ServerID, bytes int64) (ServerID, time.Duration)
	// IsNear reports whether a server is known to run on this machine. It never blocks.
	IsNear(ServerID) bool
}

// ErrLate is the outcome of a read that had no answer within its Op.Timeout.
var ErrLate = fmt.Errorf("%w: the replica has not answered in time", ErrOutcomeUnknown)

// Lender is Chunks that reads faster into memory of its own. The servers on this machine can read and change all of that
// memory, so it is only for data of which they have a replica.
type Lender interface {
	// Lend returns a buffer of n bytes with any content, or nil if it has none of that size.
	Lend(n int) []byte
	// TakeBack takes a buffer of Lend, and frees its memory.
	TakeBack([]byte)
}
