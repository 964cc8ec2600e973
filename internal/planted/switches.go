//go:build planted

package planted

import "maps"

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

// Count returns how often a path was taken since the last TakeCounts.
func Count(name string) int {
	mu.Lock()
	defer mu.Unlock()
	return counts[name]
}

// Plant puts a bug back for the whole process, in place of any other. NoBug removes it.
func Plant(b Bug) { present.Store(int32(b)) }

// Simulate says that this process is the simulation of a cluster, from now on.
func Simulate() { simulating.Store(true) }
