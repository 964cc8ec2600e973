package task

import "sync"

const (
	// perQueue tasks of one queue work at a time, and inAll in a gateway, which has clients to serve too.
	perQueue = 2
	inAll    = 8
)

// slots counts the tasks that work.
type slots struct {
	mu    sync.Mutex
	taken map[string]int
	total int
	freed chan struct{}
}

func newSlots() *slots { return &slots{taken: map[string]int{}, freed: make(chan struct{})} }

// take does not wait. If it fails, again is closed when another try may succeed.
func (s *slots) take(queue string) (ok bool, again <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.taken[queue] == perQueue || s.total == inAll {
		return false, s.freed
	}
	s.taken[queue]++
	s.total++
	return true, nil
}

func (s *slots) free(queue string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.taken[queue]--; s.taken[queue] == 0 {
		delete(s.taken, queue)
	}
	s.total--
	close(s.freed)
	s.freed = make(chan struct{})
}
