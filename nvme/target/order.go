package target

import (
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/gateway/stream"
)

// A host that gives a controller up repeats its unanswered writes on another one, and then writes newer data. An old
// write must not land after that. Between gateways, the epoch of the volume sees to it. Within one gateway, two rules do:
//
//   - Before its first change, a controller ends the older ones on the same route. So nothing that is still in their
//     sockets or in the network is executed.
//   - A change waits for the overlapping ones that other controllers have in execution. This also covers a host with
//     two paths to one gateway, and a stalled volume holds up no other.

// endPredecessors returns when no older controller on the same route can start a command any more.
func (c *controller) endPredecessors() {
	for _, old := range c.server.controllers.of(c.subsystem) {
		if old.route == c.route && old.serial < c.serial {
			old.cut(stream.CutOff("the host writes through a newer controller"))
			old.reading.Wait()
		}
	}
}

// order has the changes to a namespace that are in execution.
type order struct {
	mu sync.Mutex // guards all below, and the field place of the tasks
	// running has one list for each controller, so that a single host searches nothing.
	running []changes
	// waiting begins with a change that overlaps a running one. All later changes keep their order behind it.
	waiting []*task
}

type changes struct {
	of    *controller
	tasks []*task
}

// tryEnter returns whether a change may run now. If so, leave must follow.
func (o *order) tryEnter(t *task) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.waiting) == 0 && o.startLocked(t)
}

// enter is tryEnter, but a change that has to wait is submitted when its turn comes.
func (o *order) enter(t *task) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.waiting) > 0 || !o.startLocked(t) {
		o.waiting = append(o.waiting, t)
	}
	return len(o.waiting) == 0
}

func (o *order) startLocked(t *task) bool {
	for _, list := range o.running {
		if list.of == t.to.controller {
			continue
		}
		for _, other := range list.tasks {
			if t.Off < other.Off+other.Len && other.Off < t.Off+t.Len {
				return false
			}
		}
	}
	own := o.listOf(t.to.controller)
	t.place, own.tasks = len(own.tasks), append(own.tasks, t)
	return true
}

// listOf returns the list of a controller, for which it reuses an empty one.
func (o *order) listOf(c *controller) *changes {
	i := slices.IndexFunc(o.running, func(l changes) bool { return l.of == c })
	if i < 0 {
		i = slices.IndexFunc(o.running, func(l changes) bool { return len(l.tasks) == 0 })
	}
	if i < 0 {
		i, o.running = len(o.running), append(o.running, changes{})
	}
	o.running[i].of = c
	return &o.running[i]
}

// leave ends a change, and starts those that have waited for it.
func (o *order) leave(t *task) {
	o.mu.Lock()
	defer o.mu.Unlock()
	own := o.listOf(t.to.controller)
	last := own.tasks[len(own.tasks)-1]
	own.tasks[t.place], last.place = last, t.place
	own.tasks = own.tasks[:len(own.tasks)-1]
	for ; len(o.waiting) > 0 && o.startLocked(o.waiting[0]); o.waiting = o.waiting[1:] {
		go o.waiting[0].submit()
	}
}
