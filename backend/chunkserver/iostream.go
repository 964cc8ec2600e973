package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// Limits of one stream.
const (
	// unsentReplies and unsentBytes bound the replies that wait for the client. If there are more,
	// nothing is read from it: a client that does not read its replies delays only itself.
	unsentReplies = 4096
	unsentBytes   = 16 << 20
	// maxUpdates bounds the updates that wait on a stream.
	maxUpdates = pb.MaxRoutes
	// helloTimeout bounds the handshake.
	helloTimeout = 5 * time.Second
)

// ioService serves the block IO of all clients.
type ioService struct {
	self        backend.ServerID
	incarnation uint64
	cluster     string
	maxStreams  int64
	replicas    *replicaSet
	leaders     *leaders
	admission   *admission
	clients     *latencies
	verify      pb.VerifyFunc
	log         *slog.Logger

	streams atomic.Int64
	// senders are the sending goroutines, which may end a moment after the handlers that gRPC waits
	// for.
	senders sync.WaitGroup
	// requests are those that are not complete.
	requests sync.WaitGroup
}

// ioStream is one client's stream.
//
//	receive (gRPC's goroutine) → replica → OpDone (any goroutine) → out → send
//
// A read that Try serves is answered on the receiving goroutine.
type ioStream struct {
	*ioService
	stream grpc.ServerStream
	client string
	grants *grants

	// mu guards the fields below.
	mu sync.Mutex
	// out has the replies that wait, unsent is their size.
	out    []*request
	unsent int64
	// active is the head of the list of active requests, for cancel.
	active request
	// updates are the copysets whose new leader the client does not know yet.
	updates map[backend.CopysetID]struct{}
	// sending: a goroutine is in stream.SendMsg.
	sending bool
	ended   bool

	// wake has a token when there is something to send, room when replies were sent.
	wake, room chan struct{}
}

// ServeIO implements pb.IOServer.
func (s *ioService) ServeIO(stream grpc.ServerStream) error {
	if n := s.streams.Add(1); n > s.maxStreams {
		s.streams.Add(-1)
		return pb.ToStatus(fmt.Errorf("%w: %d streams of clients are open, the limit", backend.ErrOverload, s.maxStreams))
	}
	defer s.streams.Add(-1)
	st := &ioStream{
		ioService: s, stream: stream, updates: make(map[backend.CopysetID]struct{}),
		wake: make(chan struct{}, 1), room: make(chan struct{}, 1), grants: newGrants(stream.Context(), s.verify, s.log),
	}
	st.active.prev, st.active.next = &st.active, &st.active
	return pb.ToStatus(st.serve())
}

func (st *ioStream) serve() error {
	if err := st.shakeHands(); err != nil {
		return err
	}
	defer st.leaders.unsubscribe(st)
	defer st.end()
	// The sender's SendMsg ends when the client is gone, or when this function returns.
	ctx, cancel := context.WithCancel(st.stream.Context())
	defer cancel()
	st.senders.Go(func() { st.send(ctx) })
	err := st.receive(ctx)
	if ctx.Err() != nil || errors.Is(err, io.EOF) {
		return nil // the client ended the stream, nothing is wrong
	}
	st.log.Warn("the stream of a client has failed", "client", st.client, "err", err)
	return err
}

// shakeHands receives HELLO and answers WELCOME. Updates from then on are sent after it.
func (st *ioStream) shakeHands() error {
	var f pb.Frame
	defer f.Free()
	if err := st.recvHello(&f); err != nil {
		return err
	}
	b := make([]byte, min(f.Len(), 1024))
	f.CopyTo(b, 0)
	hello, err := pb.ReadHello(b)
	if err != nil {
		return err
	}
	st.client = hello.Client
	if hello.Cluster != "" && st.cluster != "" && hello.Cluster != st.cluster {
		return fmt.Errorf("%w: this is cluster %q, the client means %q", backend.ErrInvalid, st.cluster, hello.Cluster)
	}
	routes := st.leaders.subscribe(st)
	welcome := pb.AppendWelcome(nil, pb.Welcome{Version: pb.Version, Server: st.self, Incarnation: st.incarnation, Routes: routes})
	out := pb.FrameOf(&welcome)
	if err := st.stream.SendMsg(&out); err != nil {
		st.leaders.unsubscribe(st)
		return err
	}
	return nil
}

// recvHello is RecvMsg with a time limit. After a timeout, its goroutine goes on until the caller
// has returned, which ends the stream.
func (st *ioStream) recvHello(f *pb.Frame) error {
	var first pb.Frame
	got := make(chan error, 1)
	st.senders.Go(func() { got <- st.stream.RecvMsg(&first) })
	timer := time.NewTimer(helloTimeout)
	defer timer.Stop()
	select {
	case err := <-got:
		*f = first
		return err
	case <-timer.C:
		return fmt.Errorf("%w: no HELLO within %v", backend.ErrInvalid, helloTimeout)
	}
}

// receive handles the client's frames until the stream ends.
func (st *ioStream) receive(ctx context.Context) error {
	var f pb.Frame
	defer f.Free()
	var scratch [pb.OpSize]byte
	for {
		if err := st.awaitRoom(ctx); err != nil {
			return err
		}
		if err := st.stream.RecvMsg(&f); err != nil {
			return err
		}
		head := f.Head(scratch[:])
		if len(head) == 0 {
			return fmt.Errorf("%w: empty frame", backend.ErrInvalid)
		}
		var err error
		switch t := pb.Type(head[0]); t {
		case pb.TypeOp:
			err = st.startOp(head, &f)
		case pb.TypeGrant:
			st.grants.add(wholeHead(f.Head(make([]byte, pb.GrantSize)), &f))
		case pb.TypeAsk:
			var id backend.CopysetID
			if id, err = pb.ReadAsk(wholeHead(head, &f)); err == nil {
				st.queueUpdate(id)
			}
		case pb.TypeCancel:
			var id uint64
			if id, err = pb.ReadCancel(wholeHead(head, &f)); err == nil {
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

// wholeHead returns head if the frame is no longer than that, otherwise nil.
func wholeHead(head []byte, f *pb.Frame) []byte {
	if f.Len() > len(head) {
		return nil
	}
	return head
}

// awaitRoom waits while too many replies are unsent.
func (st *ioStream) awaitRoom(ctx context.Context) error {
	for {
		st.mu.Lock()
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
		return // whoever is sending checks again afterwards
	}
	select {
	case st.wake <- struct{}{}:
	default:
	}
}

// send sends updates and replies until the stream ends.
func (st *ioStream) send(ctx context.Context) {
	var replies []*request
	var routes []pb.Route
	for {
		select {
		case <-ctx.Done():
			return
		case <-st.wake:
		}
		st.mu.Lock()
		for !st.sending && !st.ended && (len(st.out) > 0 || len(st.updates) > 0) {
			st.sending = true
			replies, st.out = st.out, replies[:0]
			var changed map[backend.CopysetID]struct{}
			if len(st.updates) > 0 {
				changed, st.updates = st.updates, make(map[backend.CopysetID]struct{})
			}
			st.mu.Unlock()
			// Updates first: they make the client resend what is refused here.
			if len(changed) > 0 {
				routes = st.sendRoutes(st.leaders.routes(changed, routes[:0]))
			}
			st.sendReplies(replies)
			st.mu.Lock()
			st.sending = false
		}
		st.mu.Unlock()
	}
}

func (st *ioStream) sendRoutes(routes []pb.Route) []pb.Route {
	b := pb.AppendRoute(nil, routes)
	f := pb.FrameOf(&b)
	_ = st.stream.SendMsg(&f) // an error ends the stream, which receive notices
	return routes
}

func (st *ioStream) sendReplies(replies []*request) {
	var f pb.Frame
	for i, r := range replies {
		n := r.sendReply(&f)
		replies[i] = nil
		st.mu.Lock()
		st.unsent -= n
		st.mu.Unlock()
	}
	select {
	case st.room <- struct{}{}:
	default:
	}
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
