package remote

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// maxSlots keeps a slot's index in the lower half of a request's number.
const maxSlots = 1 << 20

// slot is a request that has no reply yet.
type slot struct {
	op    *backend.Op // nil when it was cancelled
	frame *[]byte     // until it is sent
	size  int64       // of the frame, in bytes
	// generation counts the uses of the slot, and is the upper half of a request's number. So the number of an earlier
	// request does not match.
	generation uint32
	used       bool
	sent       bool
	next       int32 // in the list of free slots
	readSlot
}

// slots are the requests of a channel. A request's number is the turn and index of its
// slot, so that finding it takes no map.
type slots struct {
	limit int
	all   []slot
	// vacant is the index of the first free slot plus 1, or 0 if there is none. used counts the slots in use, and ops
	// those whose operation is not cancelled. Invariant: ops <= used <= limit.
	vacant    int32
	used, ops int
}

func (s *slots) full() bool { return s.used >= s.limit }

func (s *slots) add(op *backend.Op, size int64) (uint64, *slot) {
	i := s.vacant - 1
	if i < 0 {
		i = int32(len(s.all))
		s.all = append(s.all, slot{})
	} else {
		s.vacant = s.all[i].next
	}
	e := &s.all[i]
	e.op, e.size, e.used, e.sent = op, size, true, false
	e.generation++
	s.used++
	s.ops++
	return uint64(e.generation)<<32 | uint64(i), e
}

// get returns the slot of a request, nil when it has none.
func (s *slots) get(request uint64) *slot {
	i := int(uint32(request))
	if i >= len(s.all) || !s.all[i].used || s.all[i].generation != uint32(request>>32) {
		return nil
	}
	return &s.all[i]
}

func (s *slots) free(request uint64) {
	i := int32(uint32(request))
	e := &s.all[i]
	if e.frame != nil {
		pb.Pool.Put(e.frame)
	}
	e.op, e.frame, e.used, e.next = nil, nil, false, s.vacant
	s.vacant = i + 1
	s.used--
}

// find returns the request number and the slot of an operation. Only cancellations need that, so a linear search will
// do.
func (s *slots) find(op *backend.Op) (uint64, *slot) {
	for request, e := range s.each {
		if e.op == op {
			return request, e
		}
	}
	return 0, nil
}

// each yields the slots in use, with their requests. The caller may free the one that it has.
func (s *slots) each(yield func(uint64, *slot) bool) {
	for i := range s.all {
		if e := &s.all[i]; e.used && !yield(uint64(e.generation)<<32|uint64(i), e) {
			return
		}
	}
}

// drain frees all slots and returns the operations that were in them.
func (s *slots) drain() (unsent, sent []*backend.Op) {
	for request, e := range s.each {
		switch {
		case e.op == nil:
		case e.sent:
			sent = append(sent, e.op)
		default:
			unsent = append(unsent, e.op)
		}
		s.free(request)
	}
	s.ops = 0
	return unsent, sent
}

// fifo is a queue of requests.
type fifo struct {
	items []uint64
	head  int
}

func (q *fifo) len() int { return len(q.items) - q.head }

func (q *fifo) push(request uint64) {
	if q.head > 0 && len(q.items) == cap(q.items) {
		// Room at the front is used again before the queue grows.
		q.items = q.items[:copy(q.items, q.items[q.head:])]
		q.head = 0
	}
	q.items = append(q.items, request)
}

// keep drops the requests that are not wanted any more.
func (q *fifo) keep(wanted func(request uint64) bool) {
	kept := q.items[:0]
	for _, request := range q.items[q.head:] {
		if wanted(request) {
			kept = append(kept, request)
		}
	}
	q.items, q.head = kept, 0
}

func (q *fifo) pop() uint64 {
	request := q.items[q.head]
	q.head++
	if q.head == len(q.items) {
		q.clear()
	}
	return request
}

func (q *fifo) clear() { q.items, q.head = q.items[:0], 0 }
