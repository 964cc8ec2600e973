package scsi

import "sync"

// worker runs the later steps of commands that have several. The goroutine that completes a request must not run the
// next step itself, because that step may wait for capacity that only this goroutine can free.
type worker struct {
	mu     sync.Mutex
	ready  sync.Cond
	queue  []*Command
	closed bool
	ended  chan struct{}
}

func startWorker(serve func(*Command)) *worker {
	w := &worker{ended: make(chan struct{})}
	w.ready.L = &w.mu
	go func() {
		defer close(w.ended)
		var batch []*Command
		for {
			batch = w.pop(batch)
			if len(batch) == 0 {
				return
			}
			for _, c := range batch {
				serve(c)
			}
			clear(batch)
		}
	}()
	return w
}

func (w *worker) push(c *Command) {
	w.mu.Lock()
	w.queue = append(w.queue, c)
	w.mu.Unlock()
	w.ready.Signal()
}

func (w *worker) pop(batch []*Command) []*Command {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.queue) == 0 && !w.closed {
		w.ready.Wait()
	}
	batch = append(batch[:0], w.queue...)
	clear(w.queue)
	w.queue = w.queue[:0]
	return batch
}

// stop ends the worker after what is queued.
func (w *worker) stop() {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.ready.Signal()
	<-w.ended
}

// Commands that compare, merge or copy need memory of their own: scratchSize each, for scratchMax
// commands at a time; others wait. Long commands have a separate scratchRoom, so that a COMPARE
// AND WRITE does not wait for the VERIFY of a whole disk.
const (
	scratchSize = 256 << 10
	scratchMax  = 4
)

var scratchPool = sync.Pool{New: func() any { b := make([]byte, scratchSize); return &b }}

type scratchRoom struct {
	mu      sync.Mutex // guards all below
	out     int
	waiting []*Command
}

// acquire gives the command scratch memory, or queues it and returns false: the command is
// resumed with the memory.
func (s *scratchRoom) acquire(c *Command) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.out == scratchMax {
		c.inline = false
		s.waiting = append(s.waiting, c)
		return false
	}
	s.out++
	c.room = s
	c.scratch = *scratchPool.Get().(*[]byte)
	return true
}

// yield gives the memory of the command to the first one that waits, and queues the command
// behind the others; false if none waits.
func (s *scratchRoom) yield(c *Command) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) == 0 {
		return false
	}
	first := s.waiting[0]
	s.waiting = append(s.waiting[1:], c)
	first.scratch, first.room = c.scratch, s
	c.scratch, c.inline = nil, false
	first.resume()
	return true
}

func (s *scratchRoom) release(c *Command) {
	b := c.scratch
	c.scratch = nil
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) == 0 {
		s.out--
		scratchPool.Put(&b)
		return
	}
	first := s.waiting[0]
	s.waiting = s.waiting[1:]
	first.scratch, first.room = b, s
	first.resume()
}
