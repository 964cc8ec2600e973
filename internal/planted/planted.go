package planted

import (
	"sync"
	"sync/atomic"
)

var (
	// mu guards counts, which has a key for every path that was declared.
	mu     sync.Mutex
	counts = map[string]int{}

	present    atomic.Int32
	simulating atomic.Bool
)

// MarkRare declares a path. Its name says what has happened when the path is reached.
func MarkRare(name string) *RarePath {
	mu.Lock()
	defer mu.Unlock()
	counts[name] = 0
	return &RarePath{name: name}
}

// Reached notes that the path was taken.
func (p *RarePath) Reached() {
	if On {
		mu.Lock()
		counts[p.name]++
		mu.Unlock()
	}
}

// Planted reports whether a test has put the bug back.
func (b Bug) Planted() bool { return On && Bug(present.Load()) == b }

// Simulating reports whether this process is the simulation of a cluster.
func Simulating() bool { return On && simulating.Load() }
