package chunkserver

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection/grpc_reflection_v1"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
)

// holder is a replica's script that keeps operations.
type holder struct {
	mu   sync.Mutex
	held []*backend.Op
	came chan struct{}
}

func hold(r *scripted) *holder {
	h := &holder{came: make(chan struct{}, 1<<14)}
	r.script(func(r *scripted) {
		r.onSubmit = func(op *backend.Op) {
			h.mu.Lock()
			h.held = append(h.held, op)
			h.mu.Unlock()
			h.came <- struct{}{}
		}
	})
	return h
}

func (h *holder) await(t testing.TB, n int) {
	t.Helper()
	for range n {
		select {
		case <-h.came:
		case <-time.After(testTimeout):
			t.Fatal("an operation does not reach the replica")
		}
	}
}

func (h *holder) release() {
	h.mu.Lock()
	held := h.held
	h.held = nil
	h.mu.Unlock()
	for _, op := range held {
		op.Err = nil
		op.Done.OpDone(op)
	}
}

func TestKilledServerIsNoticedAtOnce(t *testing.T) {
	s, r := serveMemory(t)
	h := hold(r)
	c := dialChunks(t, bookOf(s), remote.Options{})
	w := newWatcher()
	c.Watch(w)
	var waits []completion
	for i := range 20 {
		waits = append(waits, start(c, newOp([]backend.OpKind{backend.OpRead, backend.OpWrite}[i%2], 0, 4096)))
	}
	h.await(t, 20)
	begin := time.Now()
	s.stop()
	for _, wait := range waits {
		if err := wait.wait(t); !errors.Is(err, backend.ErrOutcomeUnknown) {
			t.Errorf("an operation in flight: %v", err)
		}
	}
	took := time.Since(begin)
	w.await(t, "the loss of the server", func(w *watcher) bool { return w.lost[1] > 0 })
	// It is down: the next one is refused, and again without waiting for a time-out.
	begin = time.Now()
	if err := start(c, newOp(backend.OpWrite, 0, 4096)).wait(t); !errors.Is(err, backend.ErrUnreachable) {
		t.Errorf("an operation for a dead server: %v", err)
	}
	t.Logf("in flight ended after %v, refused after %v", took, time.Since(begin))
	if limit := 2 * time.Second; took > limit || time.Since(begin) > limit {
		t.Errorf("in flight ended after %v, refused after %v: that is waiting, not noticing", took, time.Since(begin))
	}
	h.release()
}

func TestClientFindsAServerThatCameBack(t *testing.T) {
	s, _ := serveMemory(t)
	c := dialChunks(t, bookOf(s), remote.Options{})
	w := newWatcher()
	c.Watch(w)
	if err := start(c, newOp(backend.OpWrite, 0, 4096)).wait(t); err != nil {
		t.Fatal(err)
	}
	s.stop()
	w.await(t, "the loss of the server", func(w *watcher) bool { return w.lost[1] > 0 })
	again := serveIO(t, 1, s.address)
	again.replicas.set(0, &scripted{chunks: memory.New()})
	again.leaders.set(0, 1, 7)
	w.await(t, "updates of the server that came back", func(w *watcher) bool { return w.routes[0].Term == 7 })
	if err := start(c, newOp(backend.OpWrite, 0, 4096)).wait(t); err != nil {
		t.Error(err)
	}
}

// The address of a server that moved is found though the old one is refused.
func TestClientFollowsAServerThatMoved(t *testing.T) {
	s, _ := serveMemory(t)
	book := bookOf(s)
	c := dialChunks(t, book, remote.Options{})
	w := newWatcher()
	c.Watch(w)
	c.Ask(1, 0)
	w.await(t, "a welcome", func(w *watcher) bool { return w.routes[0].Term == 1 })
	s.stop()
	moved := serveIO(t, 1, "")
	moved.leaders.set(0, 1, 8)
	book.mu.Lock()
	book.servers[1] = moved.address
	book.mu.Unlock()
	w.await(t, "updates from the new address", func(w *watcher) bool { return w.routes[0].Term == 8 })
}

func TestWrongServerIsNotTalkedTo(t *testing.T) {
	s, r := serveMemory(t)
	r.onSubmit = func(op *backend.Op) { t.Error("an operation for another server reached this one"); op.Done.OpDone(op) }
	book := bookOf(s)
	book.servers[2] = s.address
	c := dialChunks(t, book, remote.Options{})
	op := newOp(backend.OpWrite, 0, 4096)
	op.Server = 2
	if err := start(c, op).wait(t); !errors.Is(err, backend.ErrUnreachable) {
		t.Errorf("got %v", err)
	}
}

func TestAnotherClustersServerIsRefused(t *testing.T) {
	s, _ := serveMemory(t)
	s.cluster = "ours"
	for cluster, want := range map[string]error{"": nil, "ours": nil, "theirs": backend.ErrUnreachable} {
		c := dialChunks(t, bookOf(s), remote.Options{Cluster: cluster})
		if err := start(c, newOp(backend.OpTrim, 0, 4096)).wait(t); !errors.Is(err, want) {
			t.Errorf("client of cluster %q: got %v, want %v", cluster, err, want)
		}
	}
}

func TestServerThatAcceptsAndSaysNothingIsGivenUp(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer lis.Close() // connections wait in its backlog: nobody accepts them
	book := &addressBook{servers: map[backend.ServerID]string{1: lis.Addr().String()}}
	c := dialChunks(t, book, remote.Options{ConnectTimeout: 50 * time.Millisecond})
	w := newWatcher()
	c.Watch(w)
	if err := start(c, newOp(backend.OpWrite, 0, 4096)).wait(t); !errors.Is(err, backend.ErrUnreachable) {
		t.Errorf("got %v", err)
	}
	w.await(t, "the loss of the server", func(w *watcher) bool { return w.lost[1] > 0 })
}

func TestSubmitDoesNotWaitForAServerThatHangs(t *testing.T) {
	s, r := serveMemory(t)
	h := hold(r)
	c := dialChunks(t, bookOf(s), remote.Options{MaxOps: 64, MaxBytes: 1 << 20, CloseTimeout: time.Millisecond})
	var waits []completion
	done := make(chan struct{})
	go func() {
		defer close(done)
		for range 200 {
			waits = append(waits, start(c, newOp(backend.OpWrite, 0, 64<<10)))
		}
	}()
	select {
	case <-done:
	case <-time.After(testTimeout):
		t.Fatal("Submit waits")
	}
	refused := 0
	for _, w := range waits {
		select {
		case op := <-w:
			refused++
			if !errors.Is(op.Err, backend.ErrOverload) {
				t.Fatalf("beyond the queue: %v", op.Err)
			}
		default:
		}
	}
	if refused < 200-64 {
		t.Errorf("%d of 200 were refused, with room for 64", refused)
	}
	h.await(t, 1)
	c.Close() // the rest completes, without an answer
	unknown := 0
	for _, w := range waits {
		select {
		case op := <-w:
			if errors.Is(op.Err, backend.ErrOutcomeUnknown) || errors.Is(op.Err, backend.ErrUnreachable) {
				unknown++
			}
		default:
		}
	}
	if unknown+refused != 200 {
		t.Errorf("%d refused, %d unknown of 200", refused, unknown)
	}
	h.release()
}

func TestCancelledOperationLeavesItsBufferAlone(t *testing.T) {
	s, r := serveMemory(t)
	c := dialChunks(t, bookOf(s), remote.Options{})
	if err := start(c, newOp(backend.OpWrite, 0, 64<<10)).wait(t); err != nil {
		t.Fatal(err)
	}
	h := hold(r)
	read := newOp(backend.OpRead, 0, 64<<10)
	clear(read.Data)
	wait := start(c, read)
	h.await(t, 1)
	c.Cancel(read)
	if err := wait.wait(t); !errors.Is(err, backend.ErrOutcomeUnknown) {
		t.Fatalf("got %v", err)
	}
	c.Cancel(read) // no longer there: nothing happens
	// The replica answers the cancelled read with data. Replies on a stream come in
	// order, so when the next operation is answered it has been dealt with.
	for _, op := range h.held {
		copy(op.Data, bytes.Repeat([]byte{0xEE}, len(op.Data)))
	}
	h.release()
	r.script(func(r *scripted) { r.onSubmit = nil })
	if err := start(c, newOp(backend.OpTrim, 1<<20, 4096)).wait(t); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(read.Data, make([]byte, 64<<10)) {
		t.Error("the buffer was written to after the operation had been cancelled")
	}
}

// Operations that were cancelled before they were sent take no room and are not sent.
func TestCancelledInTheQueueIsNotSent(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	book := &addressBook{servers: map[backend.ServerID]string{1: lis.Addr().String()}}
	c := dialChunks(t, book, remote.Options{MaxOps: 8, ConnectTimeout: testTimeout})
	for range 100 { // many times what there is room for
		op := newOp(backend.OpWrite, 0, 4096)
		wait := start(c, op)
		c.Cancel(op)
		if err := wait.wait(t); !errors.Is(err, backend.ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
	}
	last := newOp(backend.OpWrite, 0, 4096)
	last.Seq = 101
	wait := start(c, last)
	// Now the server comes to life behind the same listener.
	s := &ioServer{ioService: newIOService(1), served: make(chan struct{})}
	var seqs []uint64
	s.replicas.set(0, &scripted{onSubmit: func(op *backend.Op) {
		seqs = append(seqs, op.Seq)
		op.Err = nil
		op.Done.OpDone(op)
	}})
	s.serve(t, lis)
	if err := wait.wait(t); err != nil {
		t.Fatal(err)
	}
	if len(seqs) != 1 || seqs[0] != 101 {
		t.Errorf("sent were %v", seqs)
	}
}

func TestServerRefusesBeyondItsLimits(t *testing.T) {
	s, r := serveMemory(t)
	s.admission.maxOps, s.admission.maxBytes = 4, 10<<10
	h := hold(r)
	c := dialChunks(t, bookOf(s), remote.Options{})
	waits := []completion{start(c, newOp(backend.OpWrite, 0, 64<<10))} // alone: as large as it likes
	h.await(t, 1)
	if err := start(c, newOp(backend.OpRead, 0, 512)).wait(t); !errors.Is(err, backend.ErrOverload) {
		t.Errorf("beyond the bytes: %v", err)
	}
	for range 3 {
		waits = append(waits, start(c, newOp(backend.OpTrim, 0, 512)))
	}
	h.await(t, 3)
	if err := start(c, newOp(backend.OpTrim, 0, 512)).wait(t); !errors.Is(err, backend.ErrOverload) {
		t.Errorf("beyond the operations: %v", err)
	}
	h.release()
	for _, w := range waits {
		if err := w.wait(t); err != nil {
			t.Error(err)
		}
	}
	if ops, b := s.admission.ops.Load(), s.admission.bytes.Load(); ops != 0 || b != 0 {
		t.Errorf("%d operations and %d bytes are still taken", ops, b)
	}
}

func TestHealthAndReflectionAnswer(t *testing.T) {
	s, _ := serveMemory(t)
	conn, err := grpc.NewClient("passthrough:///"+s.address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	h, err := grpc_health_v1.NewHealthClient(conn).Check(t.Context(), &grpc_health_v1.HealthCheckRequest{})
	if err != nil || h.GetStatus() != grpc_health_v1.HealthCheckResponse_SERVING {
		t.Errorf("health: %v, %v", h, err)
	}
	stream, err := grpc_reflection_v1.NewServerReflectionClient(conn).ServerReflectionInfo(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	stream.Send(&grpc_reflection_v1.ServerReflectionRequest{MessageRequest: &grpc_reflection_v1.ServerReflectionRequest_ListServices{}})
	got, err := stream.Recv()
	if err != nil {
		t.Fatal(err)
	}
	found := false
	for _, service := range got.GetListServicesResponse().GetService() {
		found = found || service.GetName() == pb.Chunk_ServiceDesc.ServiceName
	}
	if !found {
		t.Errorf("services: %v", got)
	}
}

// context.Canceled would say that the caller has given up.
func TestCallEndsAsUnreachableWithTheDataConnection(t *testing.T) {
	s, _ := serveMemory(t)
	first := make(chan net.Conn, 1)
	var dials atomic.Int32
	c := dialChunks(t, bookOf(s), remote.Options{ConnectTimeout: testTimeout, Dial: func(ctx context.Context, address string) (net.Conn, error) {
		switch dials.Add(1) {
		case 1:
			conn, err := net.Dial("tcp", address)
			first <- conn
			return conn, err
		case 2: // for the call
			(<-first).Close()
		}
		<-ctx.Done()
		return nil, ctx.Err()
	}})
	if _, err := c.ServerStatus(t.Context(), 1); !errors.Is(err, backend.ErrUnreachable) {
		t.Errorf("got %v", err)
	}
}

// steppedStream is a client whose frames a test hands over one by one. onSend gets the replies.
type steppedStream struct {
	frames chan []byte
	onSend func(frame []byte)
}

func (s steppedStream) Receive() ([]byte, error) {
	if frame, ok := <-s.frames; ok {
		return frame, nil
	}
	return nil, io.EOF
}

func (s steppedStream) More() bool                    { return false }
func (s steppedStream) SendNow(frames ...[]byte) bool { return s.Send(frames...) == nil }

func (s steppedStream) Send(frames ...[]byte) error {
	for _, frame := range frames {
		s.onSend(frame)
	}
	return nil
}

func TestReplyThatCompletesDuringALargeReadIsSent(t *testing.T) {
	service, r := newIOService(1), &scripted{chunks: memory.New()}
	service.replicas.set(0, r)
	if err := start(r.chunks, newOp(backend.OpWrite, 0, 1<<20)).wait(t); err != nil {
		t.Fatal(err)
	}
	h, trimmed := hold(r), make(chan struct{})
	client := steppedStream{frames: make(chan []byte), onSend: func(frame []byte) {
		if len(frame) > 1<<20 {
			h.release()
		} else if pb.Type(frame[0]) == pb.TypeReply {
			close(trimmed)
		}
	}}
	var served sync.WaitGroup
	served.Go(func() { _ = service.newStream(client, backend.Peer{}).serve(t.Context()) })
	defer served.Wait()
	defer close(client.frames)
	submit := func(op *backend.Op) {
		frame := make([]byte, pb.OpSize)
		pb.PutOp(frame, op)
		client.frames <- frame
	}
	client.frames <- pb.AppendHello(nil, pb.Hello{Version: pb.Version})
	submit(newOp(backend.OpTrim, 1<<20, 4096))
	h.await(t, 1)
	r.script(func(r *scripted) { r.onSubmit = nil })
	submit(newOp(backend.OpRead, 0, 1<<20))
	select {
	case <-trimmed:
	case <-time.After(testTimeout):
		t.Error("the reply waits for another request")
	}
}
