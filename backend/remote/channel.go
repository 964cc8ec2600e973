package remote

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/hugepage"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// inlineBytes is the largest frame that a submitter sends itself. Waking the sender goroutine adds latency, so at
	// depth 1 the submitter writes what the socket takes without blocking, and leaves only the rest to the sender.
	inlineBytes = 64 << 10
	// maxControls bounds the queued ASK and CANCEL frames. Both are only optimizations, so further ones are dropped.
	maxControls = 4096
	// batchBytes limits one batch, so that the other frames stay queued, where cancel can still remove them.
	batchBytes = 256 << 10
)

// channelState is the state of a channel's stream:
//
//	down ⇄ queueing → up → down
type channelState uint8

const (
	// channelDown: the server was not reached; submitting fails.
	channelDown channelState = iota
	// channelQueueing: it is being dialled; operations wait.
	channelQueueing
	// channelUp: the stream is there.
	channelUp
)

// channel is one stream to a chunkserver, with its queue and the operations in flight. It outlives its
// connections.
//
// An operation is in a slot from submit until its reply, its cancellation or the end of the stream. The goroutine that
// takes it out of the slot, under mu, must complete it. If it is cancelled after it was sent, the empty slot stays
// reserved until the reply.
type channel struct {
	s *server

	// mu guards everything below.
	mu    sync.Mutex
	state channelState
	// why is the error for operations while the state is channelDown.
	why    error
	stream pb.Stream
	// sentGrants has the grants that were sent on this stream. It is nil without TLS.
	sentGrants map[backend.Grant]bool
	// memory is what the server can fill, or nil.
	memory *hugepage.Shared
	slots  slots
	// timer runs expire at checkAt, which is by Chunks.now. That is 0 while the timer is stopped.
	timer   *time.Timer
	checkAt time.Duration
	// queue has the numbers of the requests that wait to be sent, in order. It may still list cancelled ones.
	queue    fifo
	queued   int64 // bytes of the frames that wait, without cancelled ones
	controls [][]byte
	// sending says that a goroutine is in sendLocked. partlySent says that a non-blocking send has written only part of
	// its batch, so the sender goroutine must write the remainder.
	sending, partlySent bool
	// singles counts the operations in a row that found no other one in flight.
	singles uint
	// refusing is set by Close. idle is closed once refusing is set and no operation is left.
	refusing bool
	idle     chan struct{}

	// wake tells the sender goroutine that frames may be waiting.
	wake chan struct{}
	// batch has the frames that are being sent, and buffers those of them that are from pb.Pool. While sending is set,
	// both belong to the sending goroutine, which uses them without mu.
	batch   [][]byte
	buffers []*[]byte
}

func newChannel(s *server) *channel {
	return &channel{s: s, why: errUnreachable, idle: make(chan struct{}), wake: make(chan struct{}, 1), slots: slots{limit: s.c.opts.MaxOps}, state: channelQueueing}
}

// accepts returns the error with which submit would refuse op now, so that the payload is not copied needlessly.
func (l *channel) accepts(op *backend.Op) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.refusalLocked(int64(len(op.Data)))
}

func (l *channel) refusalLocked(bytes int64) error {
	switch {
	case l.refusing:
		return errClosed
	case l.state == channelDown:
		return l.why
	case l.slots.full(), l.queued > 0 && l.queued+bytes > l.s.c.opts.MaxBytes:
		return errQueueFull
	}
	return nil
}

// submit sends op in frame, or queues it. On an error nothing happened.
func (l *channel) submit(op *backend.Op, frame *[]byte) error {
	size := int64(len(*frame))
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.refusalLocked(size); err != nil {
		return err
	}
	id, slot := l.slots.add(op, size)
	pb.SetRequest(*frame, id)
	slot.frame = frame
	if op.Kind == backend.OpRead && op.Len > 0 {
		l.beginReadLocked(slot)
	}
	l.queued += size
	if l.queue.len() >= 2*l.slots.limit {
		// The stream is stuck, and most of the queue is cancelled requests. Drop those.
		l.queue.keep(func(request uint64) bool { return l.slots.get(request) != nil })
	}
	l.queue.push(id)
	// At depth 1, waking the sender only adds latency. At greater depths, it lets frames share a system call.
	l.singles++
	if l.slots.used > 1 {
		l.singles = 0
	}
	if l.slots.used > 1 && op.Voter.Server == l.s.id {
		// This empty read asks a follower to confirm the leader's term (backend.Voter). It is not worth a write of its
		// own: it is sent with the next operation, or by wakeSender.
		return nil
	}
	if l.singles > 1 && size <= inlineBytes && !l.partlySent && l.pendingLocked() {
		l.sendLocked(false)
	}
	if l.pendingLocked() {
		waits.Wake(l.wake)
	}
	return nil
}

// wakeSender wakes the sender goroutine if frames are waiting.
func (l *channel) wakeSender() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pendingLocked() {
		waits.Wake(l.wake)
	}
}

// pendingLocked reports whether there is something to send, and no goroutine is sending.
func (l *channel) pendingLocked() bool {
	return l.state == channelUp && !l.sending && (l.queue.len() > 0 || len(l.controls) > 0 || l.partlySent)
}

// sendLocked sends a batch. It unlocks mu meanwhile.
func (l *channel) sendLocked(wait bool) {
	l.fillBatchLocked()
	l.sending = true
	stream, all := l.stream, true
	l.mu.Unlock()
	if wait {
		_ = stream.Send(l.batch...) // the receiver gets an error too
	} else {
		all = stream.SendNow(l.batch...)
	}
	for _, b := range l.buffers {
		pb.Pool.Put(b)
	}
	clear(l.batch)
	clear(l.buffers)
	l.mu.Lock()
	l.sending, l.partlySent = false, !all
}

// send is the sender's loop, for one stream.
func (l *channel) send(ctx context.Context) {
	for range waits.Each(ctx, l.wake) {
		l.mu.Lock()
		for l.pendingLocked() {
			l.sendLocked(true)
		}
		l.mu.Unlock()
	}
}

// fillBatchLocked moves what waits to l.batch.
func (l *channel) fillBatchLocked() {
	l.batch, l.buffers = append(l.batch[:0], l.controls...), l.buffers[:0]
	clear(l.controls)
	l.controls = l.controls[:0]
	for size := int64(0); size < batchBytes && l.queue.len() > 0; {
		slot := l.slots.get(l.queue.pop())
		if slot == nil {
			continue // cancelled
		}
		slot.sent = true
		l.queued -= slot.size
		size += slot.size
		l.sendGrantLocked(slot.op.Grant)
		l.batch, l.buffers = append(l.batch, *slot.frame), append(l.buffers, slot.frame)
		slot.frame = nil
	}
}

// sendGrantLocked adds a grant to l.batch if the server lacks it.
func (l *channel) sendGrantLocked(grant backend.Grant) {
	if grant == "" || l.sentGrants == nil || l.sentGrants[grant] {
		return
	}
	if len(l.sentGrants) == pb.MaxGrants {
		clear(l.sentGrants)
	}
	l.sentGrants[grant] = true
	l.batch = append(l.batch, []byte(grant))
}

// ask asks the server who leads a copyset. It returns false if the stream is not up.
func (l *channel) ask(copyset backend.CopysetID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state != channelUp {
		return false
	}
	l.controlLocked(pb.AppendAsk(nil, copyset))
	return true
}

func (l *channel) controlLocked(frame []byte) {
	if len(l.controls) >= maxControls {
		return
	}
	l.controls = append(l.controls, frame)
	waits.Wake(l.wake)
}

// cancel takes op out of its slot, and the caller must then complete it. It returns false if op is not in this channel.
func (l *channel) cancel(op *backend.Op) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	id, slot := l.slots.find(op)
	if slot != nil {
		l.cancelLocked(id, slot)
	}
	return slot != nil
}

func (l *channel) cancelLocked(id uint64, slot *slot) {
	if slot.sent {
		slot.op = nil
		if slot.shared != nil {
			l.memory.Revoke(slot.shared)
		}
		l.controlLocked(pb.AppendCancel(nil, id)) // the slot stays until the reply
	} else {
		l.queued -= slot.size
		l.endReadLocked(slot, true)
		l.slots.free(id)
	}
	l.countDoneLocked()
}

// countDoneLocked counts an operation that has left its slot.
func (l *channel) countDoneLocked() {
	l.slots.ops--
	if l.refusing && l.slots.ops == 0 {
		close(l.idle)
	}
}

// deliver copies a fragment of a reply into its read, unless that was cancelled or does not match the reply.
func (l *channel) deliver(r pb.Reply, at int, fragment []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slot := l.slots.get(r.Request); slot != nil && slot.op != nil && slot.op.Kind == backend.OpRead && len(slot.op.Data) == r.Length {
		copy(slot.op.Data[at:], fragment)
	}
}

// takeAnswered takes the operation that a reply answers out of its slot; nil for one that was cancelled. shared says that
// the server was asked to fill the buffer of a read.
func (l *channel) takeAnswered(r pb.Reply) (op *backend.Op, shared bool, _ error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	slot := l.slots.get(r.Request)
	if slot == nil || !slot.sent {
		return nil, false, fmt.Errorf("%w: reply to request %#x, which is not in flight", backend.ErrInvalid, r.Request)
	}
	op, shared = slot.op, slot.shared != nil
	if slot.latency != nil && (r.Status == pb.StatusOK || slot.overdue) { // A quick refusal says nothing about the disk.
		slot.latency.note(slot.began, l.s.c.now())
	}
	l.endReadLocked(slot, true)
	l.slots.free(r.Request)
	if op != nil {
		l.countDoneLocked()
	}
	return op, shared, nil
}

// dialling lets operations wait for the stream.
func (l *channel) dialling() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state = channelQueueing
}

// up gives the channel its stream.
func (l *channel) up(st *stream) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state, l.stream, l.sentGrants = channelUp, st.Stream, nil
	l.memory = st.memory
	l.controls = append(l.controls, pb.AppendAsk(nil, pb.AskOffer))
	if st.needsGrants {
		l.sentGrants = map[backend.Grant]bool{}
	}
	waits.Wake(l.wake)
}

// down removes the stream, and fails all operations. The stream must have ended, so that no goroutine stays blocked in
// Send.
func (l *channel) down(why error) {
	l.mu.Lock()
	l.state, l.why, l.stream = channelDown, why, nil
	l.queue.clear()
	l.queued = 0
	clear(l.controls)
	l.controls = l.controls[:0]
	for _, slot := range l.slots.each {
		l.endReadLocked(slot, !slot.sent)
	}
	unsent, sent := l.slots.drain()
	if l.refusing && len(unsent)+len(sent) > 0 {
		close(l.idle)
	}
	l.mu.Unlock()
	for _, op := range sent {
		complete(op, errLostSent)
	}
	for _, op := range unsent {
		complete(op, why)
	}
}

// refuse makes submit fail with ErrClosed from now on. The returned Go channel is closed when no operation is in flight
// any more.
func (l *channel) refuse() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.refusing {
		l.refusing = true
		if l.slots.ops == 0 {
			close(l.idle)
		}
	}
	return l.idle
}
