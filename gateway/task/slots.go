package task

import (
	"context"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// perQueue bounds the running tasks of one queue, and inAll those of a gateway. That bounds the memory that tasks
	// take from a gateway that also serves clients.
	perQueue = 2
	inAll    = 8
	// maxStalled bounds the tasks that keep their buffers without a slot, while what they depend on hangs.
	maxStalled = 8
	// idleAfter is how long Run.Idle keeps the slot of its task.
	idleAfter = 500 * time.Millisecond
)

// slots limits how many tasks run at once.
type slots struct {
	mu sync.Mutex // guards the fields below, and every seat
	// taken counts the seats with queued set, by queue. Invariant: taken[queue] <= perQueue.
	taken map[string]int
	// working and stalled count the seats with these flags. Invariant: working <= inAll, stalled <= maxStalled.
	working, stalled int
	freed            waits.Broadcast
}

// slotState records in which counters of slots one task is counted. A task may run only while it is both queued and working.
type slotState struct {
	queue                    string
	queued, working, stalled bool
}

func newSlots() *slots { return &slots{taken: map[string]int{}} }

// take gives a task a slot if one is free, and reports whether it did.
func (s *slots) take(t *slotState) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !t.queued && s.taken[t.queue] == perQueue || !t.working && s.working == inAll {
		return false
	}
	s.move(t, slotState{queue: t.queue, queued: true, working: true})
	return true
}

// await waits until a task may work.
func (s *slots) await(ctx context.Context, t *slotState) error {
	return s.freed.Until(ctx, func() bool { return s.take(t) })
}

// free gives a task's slot to others. With keepQueue, it still counts as one of its queue.
func (s *slots) free(t *slotState, keepQueue bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.move(t, slotState{queue: t.queue, queued: t.queued && keepQueue})
}

// stall is like free for a task that keeps its buffers. It fails if too many do so already.
func (s *slots) stall(t *slotState, keepQueue bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !t.working {
		return true
	}
	if s.stalled == maxStalled {
		return false
	}
	s.move(t, slotState{queue: t.queue, queued: keepQueue, stalled: true})
	return true
}

// isStalled reports whether a task keeps its buffers without a slot.
func (s *slots) isStalled(t *slotState) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return t.stalled
}

// move changes a seat and the counts, and wakes those who wait if it frees anything. The caller holds s.mu.
func (s *slots) move(t *slotState, to slotState) {
	queued, working := change(t.queued, to.queued), change(t.working, to.working)
	s.taken[t.queue] += queued
	if s.taken[t.queue] == 0 {
		delete(s.taken, t.queue)
	}
	s.working += working
	s.stalled += change(t.stalled, to.stalled)
	*t = to
	if queued < 0 || working < 0 {
		s.freed.Wake()
	}
}

func change(from, to bool) int {
	switch {
	case from == to:
		return 0
	case to:
		return 1
	}
	return -1
}

// Idle runs a step of Kind.Run that may hang, at a time when the task holds no buffers. If the step takes more than a
// moment, other tasks get the slot, and Idle waits for a slot again after the step has succeeded. If Idle fails,
// Kind.Run must return.
func (r *Run) Idle(ctx context.Context, step func() error) error {
	kind := r.runner.kinds[r.claimed.Kind]
	if kind.Urgent {
		return step()
	}
	waiting, stop := context.WithCancel(ctx)
	var timer sync.WaitGroup
	timer.Go(func() {
		if waits.Sleep(waiting, idleAfter) {
			r.runner.slots.free(&r.slot, !kind.MixedQueue)
			r.runner.Wake()
		}
	})
	err := step()
	stop()
	timer.Wait()
	if err != nil {
		return err
	}
	return r.runner.slots.await(ctx, &r.slot)
}

// Stalled reports, during Kind.Run, that the work is blocked. The reason is shown as the task's Trouble, and other
// tasks get its slot. Stalled returns false if too many stalled tasks already keep their buffers. Kind.Run must then
// return, and is retried later.
//
// A nil reason means that the work continues. The task takes a slot again only if one is free, so repeat that call.
func (r *Run) Stalled(reason error) (mayWait bool) {
	text := ""
	if reason != nil {
		text = textOf(reason)
	}
	r.mu.Lock()
	r.stall = text
	r.mu.Unlock()
	if reason != nil {
		defer r.runner.Wake()
		return r.runner.slots.stall(&r.slot, !r.runner.kinds[r.claimed.Kind].MixedQueue)
	}
	if r.runner.slots.isStalled(&r.slot) {
		r.runner.slots.take(&r.slot)
	}
	return true
}
