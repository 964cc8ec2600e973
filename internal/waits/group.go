package waits

import (
	"context"
	"sync"
)

// Group is a sync.WaitGroup for the goroutines of a server, which others may still try to start while it closes.
type Group struct {
	sync.WaitGroup
	starting sync.RWMutex
}

// Start runs task on a new goroutine, unless life has ended. It says whether it did.
func (g *Group) Start(life context.Context, task func()) (started bool) {
	g.starting.RLock()
	defer g.starting.RUnlock()
	started = life.Err() == nil
	if started {
		g.Go(task)
	}
	return started
}

// End calls stop, which must end that life. No goroutine starts afterwards, so Wait misses none.
func (g *Group) End(stop func()) {
	g.starting.Lock()
	defer g.starting.Unlock()
	stop()
}

// Gather asks all peers at once, and returns the answers for which ask has returned true.
func Gather[K comparable, V any](peers []K, ask func(K) (V, bool)) map[K]V {
	var asking sync.WaitGroup
	var mu sync.Mutex // guards answers
	answers := make(map[K]V, len(peers))
	for _, peer := range peers {
		asking.Go(func() {
			if answer, ok := ask(peer); ok {
				mu.Lock()
				defer mu.Unlock()
				answers[peer] = answer
			}
		})
	}
	asking.Wait()
	return answers
}
