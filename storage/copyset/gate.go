package copyset

import (
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// readGate holds reads back while chunks may differ from what the applied entries say. The state machine and repairs
// close the gate. The reader then parks reads, and looks at them again after each recheck.
type readGate struct {
	// redo is a sequence counter that is odd while a wave is being repeated. An installation adds 2. A read is retried
	// if redo was odd at its start, or has changed since.
	redo atomic.Uint64
	// rewrites counts the chunk files that repairs have begun to recreate.
	rewrites atomic.Uint64
	// wake has a token when the parked reads should be checked again.
	wake chan struct{}

	mu sync.Mutex
	// floors has, for each chunk with blocks that may be newer than what is applied, the entry that must be applied
	// before the chunk is read. mu guards it.
	floors map[backend.ChunkID]uint64
	// hasFloors spares reads the lock. Invariant under mu: hasFloors == (len(floors) > 0).
	hasFloors atomic.Bool
}

// noFloor is the floor while it is not known how new the chunk's blocks are.
const noFloor = ^uint64(0)

// recheck makes the reader check the parked reads again.
func (g *readGate) recheck() { waits.Wake(g.wake) }

func (g *readGate) floored() bool { return g.hasFloors.Load() }

// setFloor makes reads of a chunk wait until an index is applied, or with noFloor until the next
// setFloor.
func (g *readGate) setFloor(id backend.ChunkID, floor uint64) {
	g.mu.Lock()
	g.floors[id] = floor
	g.hasFloors.Store(true)
	g.mu.Unlock()
}

// below says whether a chunk's floor is above applied, and drops a floor that has been reached.
func (g *readGate) below(id backend.ChunkID, applied uint64) bool {
	if !g.hasFloors.Load() {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	floor, ok := g.floors[id]
	if !ok {
		return false
	}
	if floor > applied {
		return true
	}
	delete(g.floors, id)
	g.hasFloors.Store(len(g.floors) > 0)
	return false
}

// unknown says that it is not known how new the blocks of a chunk are.
func (g *readGate) unknown(id backend.ChunkID) bool {
	if !g.hasFloors.Load() {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.floors[id] == noFloor
}
