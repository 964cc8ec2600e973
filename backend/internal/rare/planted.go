package rare

import (
	"maps"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/internal/planted"
)

var (
	// mu guards counts, which has a key for every path that was declared.
	mu     sync.Mutex
	counts = map[string]int{}

	present    atomic.Int32
	simulating atomic.Bool
)

// Mark declares a path. Its name says what has happened when the path is reached.
func Mark(name string) *Path {
	mu.Lock()
	defer mu.Unlock()
	counts[name] = 0
	return &Path{name: name}
}

// Reached notes that the path was taken.
func (p *Path) Reached() {
	if planted.On {
		mu.Lock()
		counts[p.name]++
		mu.Unlock()
	}
}

// TakeCounts returns how often each declared path was reached since the last call.
func TakeCounts() map[string]int {
	mu.Lock()
	defer mu.Unlock()
	taken := maps.Clone(counts)
	for name := range counts {
		counts[name] = 0
	}
	return taken
}

// Plant puts a bug back for the whole process, in place of any other. NoBug removes it.
func Plant(b Bug) { present.Store(int32(b)) }

// Planted reports whether a test has put the bug back.
func (b Bug) Planted() bool { return planted.On && Bug(present.Load()) == b }

// Simulate says that this process is the simulation of a cluster, from now on.
func Simulate() { simulating.Store(true) }

// Simulating reports whether this process is the simulation of a cluster.
func Simulating() bool { return planted.On && simulating.Load() }

// Count returns how often a path was taken since the last TakeCounts.
func Count(name string) int {
	mu.Lock()
	defer mu.Unlock()
	return counts[name]
}
