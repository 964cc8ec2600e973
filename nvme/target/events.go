package target

import (
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

// notice is a kind of asynchronous event. It has a bit by which the host enables it, and a log page with the details.
type notice struct{ bit, info, page uint32 }

var (
	namespaceChanged = notice{1 << 8, 0x00, wire.LogChanged}
	accessChanged    = notice{1 << 11, 0x03, wire.LogANA}
	discoveryChanged = notice{1 << 31, 0xf0, wire.LogDiscovery}
)

// maxEventRequests bounds the commands by which a host waits for events.
const maxEventRequests = 4

// events tells a host what has changed, by completing commands that it has sent in advance.
type events struct {
	mu               sync.Mutex // guards all below
	enabled, pending uint32
	requests         []*task
	// changed has the ids of the namespaces that have changed since the host last asked.
	changed map[uint32]bool
	// asked counts the host's requests for events, and sent counts the events. depth is the most requests that the host
	// has had outstanding.
	asked, sent, depth int
	// raised counts the notices.
	raised uint64
	// pinged is the value that sent has with the event that serves as a ping, or 0 if no ping is outstanding.
	pinged int
}

// ping implements multipath.Session.Ping. An NVMe target cannot ping a host, so ping raises an event instead. A host
// answers each event with a request for the next one, but only while it uses the controller.
func (e *events) ping() (can bool) {
	e.update(func() {
		can = e.asked > 0 && e.enabled&accessChanged.bit != 0
		if can {
			e.pending, e.pinged = e.pending|accessChanged.bit, e.sent+1
		}
	})
	return can
}

func (e *events) raise(n notice) {
	e.update(func() { e.pending, e.raised = e.pending|n.bit, e.raised+1 })
}

func (e *events) raiseChanged(namespace uint32) {
	e.update(func() {
		if e.changed == nil {
			e.changed = map[uint32]bool{}
		}
		e.changed[namespace] = true
	})
	e.raise(namespaceChanged)
}

func (e *events) enable(bits uint32) { e.update(func() { e.enabled = bits }) }

// forget drops the events that were raised before the host has read anything.
func (e *events) forget() { e.update(func() { e.pending, e.changed = 0, nil }) }

// await keeps a command for the next event. It returns false if there are too many.
func (e *events) await(t *task) (kept bool) {
	c, answers := t.queue.controller, false
	e.update(func() {
		kept = len(e.requests) < maxEventRequests
		if kept {
			t.queue.writer.Begin()
			e.requests = append(e.requests, t)
			e.asked, e.depth = e.asked+1, max(e.depth, len(e.requests))
		}
		answers = e.pinged > 0 && e.asked-e.depth >= e.pinged
		if answers { // by count, because requests that follow earlier events may have been delayed
			e.pinged = 0
		}
	})
	if answers {
		c.session.Pong()
	}
	return kept
}

func (e *events) dropRequests() {
	e.update(func() {
		for _, t := range e.requests {
			t.queue.writer.Drop()
		}
		e.requests = nil
	})
}

// takeChanged returns the ids of the changed namespaces, and forgets them unless the host asks to retain them.
func (e *events) takeChanged(retain bool) (ids []uint32) {
	e.update(func() {
		ids = slices.Sorted(maps.Keys(e.changed))
		if !retain {
			e.changed = nil
		}
	})
	return ids
}

func (e *events) count() (n uint64) {
	e.update(func() { n = e.raised })
	return n
}

// update runs change with the lock held, and then sends the events that can be sent.
func (e *events) update(change func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	change()
	for _, n := range []notice{accessChanged, namespaceChanged, discoveryChanged} {
		if e.pending&e.enabled&n.bit == 0 || len(e.requests) == 0 {
			continue
		}
		const typeNotice = 2
		t := e.requests[0]
		e.requests, e.pending, t.result = e.requests[1:], e.pending&^n.bit, uint64(n.page<<16|n.info<<8|typeNotice)
		e.sent++
		t.queue.writer.Finish(t)
	}
}
