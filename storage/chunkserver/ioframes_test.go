package chunkserver

import (
	"bytes"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
)

// rawStream speaks frames by hand.
type rawStream struct {
	t testing.TB
	pb.Stream
}

func dialRaw(t testing.TB, address string) *rawStream {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	stream, err := pb.OpenData(conn)
	if err != nil {
		t.Fatal(err)
	}
	return &rawStream{t, stream}
}

func (r *rawStream) hello() {
	r.t.Helper()
	r.Send(pb.AppendHello(nil, pb.Hello{Version: pb.Version, Client: "raw"}))
	if b, err := r.Receive(); err != nil {
		r.t.Fatal(err)
	} else if _, err := pb.ReadWelcome(b); err != nil {
		r.t.Fatal(err)
	}
}

func TestBrokenProtocolEndsTheStreamAndNothingElse(t *testing.T) {
	s, _ := serveMemory(t)
	op := newOp(backend.OpWrite, 0, 4096)
	frame := make([]byte, pb.OpSize)
	pb.PutOp(frame, op)
	bad := func(at int, to byte) []byte {
		b := append(bytes.Clone(frame), op.Data...)
		b[at] = to
		return b
	}
	for _, tc := range []struct {
		name  string
		hello bool
		frame []byte
		want  error
	}{
		{"another version", false, pb.AppendHello(nil, pb.Hello{Version: 99}), backend.ErrNotSupported},
		{"no hello", false, pb.AppendAsk(nil, 1), backend.ErrInvalid},
		{"an empty frame", true, nil, backend.ErrInvalid},
		{"an unknown type", true, []byte{77, 0, 0, 0}, backend.ErrInvalid},
		{"a server's frame", true, pb.AppendRoute(nil, nil), backend.ErrInvalid},
		{"an operation without its payload", true, frame, backend.ErrInvalid},
		{"a reserved byte", true, bad(3, 1), backend.ErrInvalid},
		{"a cancel that is too long", true, append(pb.AppendCancel(nil, 1), make([]byte, 100)...), backend.ErrInvalid},
	} {
		t.Run(tc.name, func(t *testing.T) {
			raw := dialRaw(t, s.address)
			if tc.hello {
				raw.hello()
			}
			raw.Send(tc.frame)
			if _, err := raw.Receive(); !errors.Is(err, tc.want) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
		})
	}
	// A range that is wrong is the operation's fault, not the stream's.
	raw := dialRaw(t, s.address)
	raw.hello()
	raw.Send(bad(71, 0x7f)) // an offset of 2 GiB
	b, err := raw.Receive()
	if err != nil {
		t.Fatal(err)
	}
	if r, err := pb.ReadReply(b, len(b)); err != nil || r.Status != pb.StatusInvalid {
		t.Errorf("got %+v, %v", r, err)
	}
	c := dialChunks(t, bookOf(s), remote.Options{})
	if err := start(c, newOp(backend.OpWrite, 0, 4096)).wait(t); err != nil {
		t.Errorf("after all that: %v", err)
	}
}

func TestClientThatTakesNoRepliesHoldsUpOnlyItself(t *testing.T) {
	s, _ := serveMemory(t)
	good := dialChunks(t, bookOf(s), remote.Options{})
	if err := start(good, newOp(backend.OpWrite, 0, 1<<20)).wait(t); err != nil {
		t.Fatal(err)
	}
	raw := dialRaw(t, s.address)
	raw.hello()
	frame := make([]byte, pb.OpSize)
	pb.PutOp(frame, newOp(backend.OpRead, 0, 1<<20))
	sent := make(chan int, 1)
	go func() {
		n := 0
		for range 200 { // 200 MB of replies; the sockets hold the requests
			pb.SetRequest(frame, uint64(n))
			if raw.Send(bytes.Clone(frame)) != nil {
				break
			}
			n++
		}
		sent <- n
	}()
	<-sent
	for range 50 {
		if err := start(good, newOp(backend.OpRead, 0, 64<<10)).wait(t); err != nil {
			t.Fatalf("the other client: %v", err)
		}
	}
	// It may still be serving the reads that fit.
	for end := time.Now().Add(testTimeout); s.admission.bytes.Load() != 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the replies that nobody takes hold %d bytes of the server's limit", s.admission.bytes.Load())
		}
	}
	s.leaders.mu.Lock()
	defer s.leaders.mu.Unlock()
	for st := range s.leaders.streams {
		st.mu.Lock()
		if limit := int64(unsentBytes + 2<<20); st.unsent > limit {
			t.Errorf("%d bytes wait for a client that takes nothing, more than %d", st.unsent, limit)
		}
		st.mu.Unlock()
	}
}
