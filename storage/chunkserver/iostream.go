package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Limits of one stream.
const (
	// unsentReplies and unsentBytes bound the replies that wait for the client. If there are more,
	// nothing is read from it: a client that does not read its replies delays only itself.
	unsentReplies = 4096
	unsentBytes   = 16 << 20
	// inlineBytes is the most bytes of replies that are sent without waking the sender. The receiver flushes the
	// replies that it has collected at half that size.
	inlineBytes = 256 << 10
	// maxUpdates bounds the updates that wait on a stream.
	maxUpdates = pb.MaxRoutes
	// helloTimeout bounds the handshake.
	helloTimeout = 5 * time.Second
)

// ioStream is one client's stream.
//
//	receive → replica → OpDone (any goroutine) → out → send
//
// Each stream has two goroutines, the receiver and the sender. Waking the sender costs more than a small write. So the
// receiver itself sends the replies to the reads that it has served, and OpDone sends the reply if no other request is
// active. OpDone never blocks on the client, and the receiver only for a large reply.
type ioStream struct {
	*ioService
	stream pb.Stream
	client string
	grants *grants
	// address is the client's, and side is from its HELLO. memory is nil unless the stream is local.
	address net.Addr
	side    bool
	memory  *clientMemory
	// knowsPositions says that the client has asked for pb.AskOffer.
	knowsPositions atomic.Bool

	// mu guards the fields below.
	mu sync.Mutex
	// out has the replies that wait, unsent is their size.
	out    []*request
	unsent int64
	// active is the head of the list of active requests, for cancel.
	active request
	// updates are the copysets whose new leader the client does not know yet.
	updates map[backend.CopysetID]struct{}
	// unsentOffer is an OFFER frame, or nil.
	unsentOffer []byte
	// sending says that a goroutine is in sendLocked. begun says that a non-blocking send has left a remainder for the
	// sender.
	sending, begun bool
	// ended says that serve has returned, so that replies are dropped.
	ended bool

	// replies and frames belong to the goroutine that is sending.
	replies []*request
	frames  [][]byte

	// wake has a token when there is something to send, room when replies were sent.
	wake, room chan struct{}
}

// serve returns when the client is gone, or with the reason for which it is refused. The caller must then close the
// connection, because the sender may be blocked on it.
func (st *ioStream) serve(ctx context.Context) error {
	hello, err := st.receiveHello()
	if err != nil {
		return err
	}
	open, limit := &st.streams, st.maxStreams
	if hello.Side { // Side streams have their own limit, so they never keep a client out.
		open, limit = &st.sideStreams, limit/4
	}
	if err := countWithin(open, limit); err != nil {
		return err
	}
	defer open.Add(-1)
	if err := st.shakeHands(hello); err != nil {
		return err
	}
	defer st.leaders.unsubscribe(st)
	defer st.end()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	st.running.Go(func() { st.send(ctx) })
	err = st.receive(ctx)
	if !errors.Is(err, backend.ErrInvalid) {
		return nil // the client ended the stream, nothing is wrong
	}
	st.log.Warn("the stream of a client has failed", "client", st.client, "err", err)
	return err
}

func countWithin(streams *atomic.Int64, limit int64) error {
	if streams.Add(1) > limit {
		streams.Add(-1)
		return fmt.Errorf("%w: %d streams of clients are open, the limit", backend.ErrOverload, limit)
	}
	return nil
}

// shakeHands answers HELLO with WELCOME. Updates from then on are sent after it.
func (st *ioStream) shakeHands(hello pb.Hello) error {
	st.client, st.side = hello.Client, hello.Side
	if hello.Cluster != "" && st.cluster != "" && hello.Cluster != st.cluster {
		return fmt.Errorf("%w: this is cluster %q, the client means %q", backend.ErrInvalid, st.cluster, hello.Cluster)
	}
	routes := st.leaders.subscribe(st)
	welcome := pb.AppendWelcome(nil, pb.Welcome{Version: pb.Version, Server: st.self, Incarnation: st.incarnation, Routes: routes})
	if err := st.stream.Send(welcome); err != nil {
		st.leaders.unsubscribe(st)
		return err
	}
	return nil
}

// receiveHello waits up to helloTimeout for the HELLO frame. After a timeout, its goroutine stays blocked until the
// stream ends.
func (st *ioStream) receiveHello() (pb.Hello, error) {
	if err := countWithin(&st.greeting, st.maxStreams); err != nil {
		return pb.Hello{}, err
	}
	defer st.greeting.Add(-1)
	var frame []byte
	got := make(chan error, 1)
	st.running.Go(func() {
		var err error
		frame, err = st.stream.Receive()
		got <- err
	})
	select {
	case err := <-got:
		if err != nil {
			return pb.Hello{}, err
		}
		return pb.ReadHello(frame)
	case <-time.After(helloTimeout):
		return pb.Hello{}, fmt.Errorf("%w: no HELLO within %v", backend.ErrInvalid, helloTimeout)
	}
}

// receive handles the client's frames until the stream ends.
func (st *ioStream) receive(ctx context.Context) error {
	for {
		if err := st.makeRoom(ctx); err != nil {
			return err
		}
		frame, err := st.stream.Receive()
		if err != nil {
			return err
		}
		switch t := pb.Type(frame[0]); t {
		case pb.TypeOp:
			err = st.startOp(frame)
		case pb.TypeGrant:
			st.grants.add(frame)
		case pb.TypeAsk:
			var id backend.CopysetID
			if id, err = pb.ReadAsk(frame); id == pb.AskOffer {
				st.offer(ctx)
			} else if err == nil {
				st.queueUpdate(id)
			}
		case pb.TypeCancel:
			var id uint64
			if id, err = pb.ReadCancel(frame); err == nil {
				st.cancel(id)
			}
		default:
			err = fmt.Errorf("%w: frame of type %d", backend.ErrInvalid, t)
		}
		if err != nil {
			return err
		}
	}
}

// makeRoom sends the replies that the receiver has collected, unless more will follow at once. It waits
// while too many are unsent.
func (st *ioStream) makeRoom(ctx context.Context) error {
	for {
		st.mu.Lock()
		if st.unsent > inlineBytes && st.pendingLocked() {
			st.sendLocked(true) // before the next read pushes this one out of the processor's cache
			st.flushLocked()    // what has completed meanwhile
		} else if len(st.out) > 0 && (!st.stream.More() || st.unsent >= inlineBytes/2) {
			st.flushLocked()
		}
		full := len(st.out) > unsentReplies || st.unsent > unsentBytes
		st.mu.Unlock()
		if !full {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-st.room:
		}
	}
}

// queueUpdate makes the sender tell the client who leads a copyset.
func (st *ioStream) queueUpdate(id backend.CopysetID) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if len(st.updates) < maxUpdates {
		st.updates[id] = struct{}{}
	}
	st.wakeLocked()
}

func (st *ioStream) wakeLocked() {
	if st.sending {
		return // the goroutine that is sending checks again afterwards
	}
	waits.Wake(st.wake)
}

// pendingLocked says whether there is something to send, and no goroutine is sending.
func (st *ioStream) pendingLocked() bool {
	return !st.sending && !st.ended && (len(st.out) > 0 || len(st.updates) > 0 || st.unsentOffer != nil || st.begun)
}

// flushLocked sends the replies without waiting, or wakes the sender if that is not possible.
func (st *ioStream) flushLocked() {
	if st.pendingLocked() && !st.begun && len(st.updates) == 0 && st.unsent <= inlineBytes {
		st.sendLocked(false)
	}
	if st.pendingLocked() {
		st.wakeLocked()
	}
}

// send sends updates and replies until the stream ends.
func (st *ioStream) send(ctx context.Context) {
	for range waits.Each(ctx, st.wake) {
		runtime.Gosched() // the copysets that are ready to run add their replies first
		st.mu.Lock()
		for st.pendingLocked() {
			st.sendLocked(true)
		}
		st.mu.Unlock()
	}
}

// sendLocked sends all that waits. It unlocks mu meanwhile.
func (st *ioStream) sendLocked(wait bool) {
	st.sending = true
	st.replies, st.out = st.out, st.replies[:0]
	size := st.unsent
	st.frames = st.frames[:0]
	if st.unsentOffer != nil {
		st.frames, st.unsentOffer = append(st.frames, st.unsentOffer), nil
	}
	var changed map[backend.CopysetID]struct{}
	if len(st.updates) > 0 {
		changed, st.updates = st.updates, make(map[backend.CopysetID]struct{})
	}
	st.mu.Unlock()

	// Send updates first, so that the client knows the new leader when it resends the operations that are refused here.
	if changed != nil {
		st.frames = append(st.frames, pb.AppendRoute(nil, st.leaders.routes(changed, nil)))
	}
	for _, r := range st.replies {
		st.frames = append(st.frames, r.frame())
	}
	all := true
	if wait {
		_ = st.stream.Send(st.frames...) // an error ends the stream, which receive notices
	} else {
		all = st.stream.SendNow(st.frames...)
	}
	for _, r := range st.replies {
		r.recycle()
	}
	clear(st.replies)
	clear(st.frames)

	st.mu.Lock()
	st.sending, st.begun = false, !all
	st.unsent -= size
	waits.Wake(st.room)
}

// idle says that no goroutine is sending. Once serve has returned, that stays so.
func (st *ioStream) idle() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return !st.sending
}

// end drops the replies that wait. Active requests are dropped when they complete.
func (st *ioStream) end() {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.ended = true
	for _, r := range st.out {
		r.recycle()
	}
	st.out = nil
}
