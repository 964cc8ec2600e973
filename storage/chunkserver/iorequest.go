package chunkserver

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/hugepage"
)

// request is one operation of a client, from its frame to its reply.
type request struct {
	// op and id come from the OP frame.
	op backend.Op
	st *ioStream
	id uint64
	// reply is the buffer for the reply to a read. It holds padding (see dataStart), then the header of the REPLY
	// frame, then op.Data.
	reply *[]byte
	// huge says that reply is from package hugepage, not from pb.Pool.
	huge bool
	// shared says that op.Data is in the client's memory, so there is no reply buffer.
	shared bool
	// head is the frame for all other replies.
	head [pb.ReplySize]byte
	// began is when the request arrived, or zero if it is not timed.
	began time.Time
	// admitted is the number of bytes that st.admission has counted for the operation, or -1 if it was not admitted.
	admitted int64
	// prev and next link the active requests of the stream. st.mu guards them and cancelled.
	prev, next *request
	cancelled  bool
}

var requestPool = sync.Pool{New: func() any { return new(request) }}

var errOverload = fmt.Errorf("%w: the chunkserver has too many operations under way", backend.ErrOverload)

// startOp starts the operation in an OP frame. It returns an error only if the frame is malformed,
// which ends the stream. An error of the operation goes into its reply.
func (st *ioStream) startOp(frame []byte) error {
	r := requestPool.Get().(*request)
	id, err := pb.ReadOp(frame, len(frame), &r.op)
	if err == nil {
		err = st.memory.check(frame, r.op.Len)
	}
	if err != nil {
		requestPool.Put(r)
		return err
	}
	r.st, r.id, r.op.Done, r.admitted, r.began = st, id, r, -1, st.clients.begin()
	st.requests.Add(1)
	st.mu.Lock()
	r.prev, r.next = st.active.prev, &st.active
	r.prev.next, st.active.prev = r, r
	st.mu.Unlock()

	if err := st.grants.check(&r.op); err != nil {
		r.fail(&err)
		return nil
	}
	target := st.replicas.use(r.op.Chunk.Copyset, st.memory != nil)
	if target == nil {
		r.fail(&noCopyset)
		return nil
	}
	size := r.payload()
	if !st.admission.admit(size) {
		r.fail(&errOverload)
		return nil
	}
	r.admitted = size
	switch off, shared := pb.SharedAt(frame); {
	case shared:
		r.op.Data, r.shared = st.memory.use(off, size), true
	case r.op.Kind == backend.OpRead:
		r.makeReply(size)
	case r.op.Kind == backend.OpWrite:
		r.op.Data = frame[pb.OpSize:]
	}
	if err := r.op.Check(); err != nil {
		r.fail(&err)
	} else if r.op.Kind != backend.OpRead || !r.try(target) {
		target.Submit(&r.op)
	}
	// r must not be used from here on: it may already be recycled for another request. The caller may reuse the frame,
	// because the replica has copied the payload of a change. The exception is a large write in a buffer from package
	// bulk, which the replica takes over.
	return nil
}

// hugeFrom is the size from which the store may read with direct IO, which is faster into huge pages.
const hugeFrom = 256 << 10

func (r *request) makeReply(size int64) {
	n := dataStart(size) + int(size)
	if size >= hugeFrom {
		r.reply = hugepage.Get(n)
	}
	r.huge = r.reply != nil
	if !r.huge {
		r.reply = pb.Pool.Get(n)
	}
	r.op.Data = (*r.reply)[dataStart(size):]
}

// dataStart returns where the data of a read begins in its buffer. Direct IO needs page-aligned data. A large buffer is
// page-aligned, so its data begins one page in.
func dataStart(size int64) int {
	if size >= 64<<10 {
		return 4096
	}
	return pb.ReplySize
}

var noCopyset error = backend.ErrNoCopyset

// payload returns the size of the data that the operation carries.
func (r *request) payload() int64 {
	if r.op.Kind == backend.OpRead || r.op.Kind == backend.OpWrite {
		return r.op.Len
	}
	return 0
}

func (r *request) fail(err *error) {
	r.op.Err = *err
	r.OpDone(&r.op)
}

// try serves a read if that needs no waiting. The stream's receiving goroutine sends the reply later, together with
// others.
func (r *request) try(target replica) bool {
	if !target.Try(&r.op) {
		return false
	}
	st := r.st
	r.release()
	st.mu.Lock()
	defer st.mu.Unlock()
	r.queueLocked()
	return true
}

// OpDone implements backend.Completer.
func (r *request) OpDone(*backend.Op) {
	st := r.st
	r.release()
	st.mu.Lock()
	defer st.mu.Unlock()
	r.queueLocked()
	if len(st.out) == 1 && st.active.next == &st.active {
		st.flushLocked()
	} else {
		st.wakeLocked()
	}
}

// release ends the admission of the request.
func (r *request) release() {
	if r.admitted >= 0 {
		r.st.clients.end(r.began)
		r.st.admission.release(r.admitted)
	}
	if r.shared {
		r.op.Data = nil
		r.st.memory.release()
	}
	// The payload belongs to the frame.
	if r.op.Kind == backend.OpWrite {
		r.op.Data = nil
	}
	r.st.requests.Done()
}

// queueLocked moves the request from the active ones to the replies.
func (r *request) queueLocked() {
	r.prev.next, r.next.prev = r.next, r.prev
	r.prev, r.next = nil, nil
	if r.st.ended {
		r.recycle()
		return
	}
	r.st.out = append(r.st.out, r)
	r.st.unsent += r.replyBytes()
}

// replyBytes returns the approximate size of the reply.
func (r *request) replyBytes() int64 {
	n := int64(pb.ReplySize)
	if r.reply != nil {
		n += int64(len(*r.reply))
	}
	return n
}

// frame returns the REPLY frame, which is valid until recycle.
func (r *request) frame() []byte {
	reply := pb.Reply{Request: r.id, Status: pb.StatusOf(r.op.Err)}
	if reply.Status == pb.StatusOK && !r.cancelled && r.st.knowsPositions.Load() && !r.op.Voter.Wanted {
		reply.Applied = r.op.Applied
	}
	if reply.Status == pb.StatusOK && r.op.Kind == backend.OpRead && !r.cancelled {
		b := r.head[:]
		if !r.shared {
			b = (*r.reply)[dataStart(r.op.Len)-pb.ReplySize:]
		}
		reply.Leader, reply.Term = r.op.Voter.Server, r.op.Voter.Term
		reply.Hole = r.op.Hole
		if reply.Hole {
			b = b[:pb.ReplySize]
		}
		reply.Length = len(b) - pb.ReplySize
		pb.PutReply(b, reply)
		return b
	}
	text := ""
	switch reply.Status {
	case pb.StatusOK:
		if r.op.Kind == backend.OpRead { // cancelled: the client no longer wants the data
			reply.Status = pb.StatusOutcomeUnknown
		}
	case pb.StatusNotLeader:
		var hint *backend.NotLeaderError
		if errors.As(r.op.Err, &hint) {
			reply.Leader, reply.Term = hint.Leader, hint.Term
		}
	case pb.StatusClosed:
		// The replica is closed, not the client's volume. Nothing was done.
		reply.Status = pb.StatusUnreachable
		text = "the chunkserver is stopping"
	default:
		text = pb.ErrorText(r.op.Err)
	}
	reply.Length = len(text)
	pb.PutReply(r.head[:], reply)
	return append(r.head[:], text...)
}

func (r *request) recycle() {
	if r.huge {
		hugepage.Put(r.reply)
	} else if r.reply != nil {
		pb.Pool.Put(r.reply)
	}
	*r = request{}
	requestPool.Put(r)
}

// cancel records that the client does not wait for a request any more, so the data of a read need
// not be sent. The operation itself goes on.
func (st *ioStream) cancel(id uint64) {
	st.mu.Lock()
	defer st.mu.Unlock()
	for r := st.active.next; r != &st.active; r = r.next {
		if r.id == id {
			r.cancelled = true
			return
		}
	}
}
