package vhost

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/poll"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	kib        = 1 << 10
	mib        = 1 << 20
	volumeSize = 64 * mib
)

type (
	span    = vhosttest.Span
	ioOrder = vhosttest.Request
)

var must = testkit.Must

var until = poll.Wait{Limit: vhosttest.Timeout, Every: time.Millisecond}.Until

// slowChunks completes operations on other goroutines, as a cluster does, and can hold them back.
type slowChunks struct {
	backend.Chunks
	away atomic.Bool

	mu sync.Mutex
	// holds is nil, or picks the operations that wait in held.
	holds func(*backend.Op) bool
	held  []*backend.Op
	// refuses is nil, or picks the operations that fail with refusal.
	refuses func(*backend.Op) bool
	refusal error
	// last is the last operation that has come, without its data.
	last backend.Op
}

func (s *slowChunks) Try(op *backend.Op) bool { return !s.away.Load() && s.Chunks.Try(op) }

func (s *slowChunks) Submit(op *backend.Op) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.last = (backend.Op{Kind: op.Kind, Flags: op.Flags})
	if s.holds != nil && s.holds(op) {
		s.held = append(s.held, op)
	} else if s.refuses != nil && s.refuses(op) {
		op.Err = s.refusal
		go op.Done.OpDone(op)
	} else {
		go s.Chunks.Submit(op)
	}
}

func (s *slowChunks) refuse(with error, which func(*backend.Op) bool) {
	s.away.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refusal, s.refuses = with, which
}

func (s *slowChunks) hold(which func(*backend.Op) bool) {
	s.away.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holds = which
}

func (s *slowChunks) waiting() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.held)
}

// release lets the held operations go on, or fails them.
func (s *slowChunks) release(failure error) {
	s.mu.Lock()
	held := s.held
	s.holds, s.held = nil, nil
	s.mu.Unlock()
	for _, op := range held {
		op.Err = failure
		if failure != nil {
			op.Done.OpDone(op)
		} else {
			s.Chunks.Submit(op)
		}
	}
}

func everything(*backend.Op) bool { return true }

// rig is a gateway with the volume "v", and a server with a socket for it.
type rig struct {
	t      testing.TB
	gw     *gateway.Gateway
	chunks *slowChunks
	server *Server
	socket *Socket
	path   string
}

func newRig(t testing.TB, d Disk) *rig {
	meta, err := mds.New(store.NewMemory(), mds.Options{})
	must(t, err)
	chunks := &slowChunks{Chunks: memory.New()}
	t.Cleanup(func() { must(t, errors.Join(chunks.Close(), meta.Close())) })
	r := newRigOn(t, meta, chunks, d)
	r.chunks = chunks
	t.Cleanup(func() { chunks.release(nil) })
	return r
}

func newRigOn(t testing.TB, meta backend.Meta, chunks backend.Chunks, d Disk) *rig {
	r := &rig{t: t, gw: gateway.New(meta, chunks, gateway.Options{Owner: "test"})}
	r.server = NewServer(r.gw, Options{})
	t.Cleanup(func() {
		must(t, r.server.Shutdown(context.Background()))
		r.wantNothingLeft()
		must(t, r.gw.Close(context.Background()))
	})
	r.create("v")
	d.Volume = "v"
	r.socket, r.path = r.serve(d)
	return r
}

func (r *rig) wantNothingLeft() {
	r.t.Helper()
	s := r.gw.Status()
	if files, bytes := r.server.quota.InFlight(); files != 0 || bytes != 0 || s.InFlightRequests != 0 || len(s.Exports) > 0 {
		r.t.Errorf("left are %d files with %d bytes, %d buffers and %d exports", files, bytes, s.InFlightRequests, len(s.Exports))
	}
}

func (r *rig) create(name string) {
	_, err := r.gw.CreateVolume(context.Background(), backend.VolumeSpec{Name: name, Size: volumeSize})
	must(r.t, err)
}

func (r *rig) serve(d Disk) (*Socket, string) {
	path := fmt.Sprintf("@vhost-test-%d-%x", os.Getpid(), rand.Uint64())
	l, err := net.Listen("unix", path)
	must(r.t, err)
	return r.server.Serve(l, d), path
}

// guest returns one that is not connected.
func (r *rig) guest(o vhosttest.Options) *vhosttest.Guest {
	g, err := vhosttest.NewGuest(o)
	must(r.t, err)
	r.t.Cleanup(g.Close)
	return g
}

func (r *rig) connect(o vhosttest.Options) (*vhosttest.Guest, *vhosttest.Queue) {
	g := r.guest(o)
	must(r.t, g.Connect(r.path))
	return g, g.Queues[0]
}

// want serves one request, which must get that status.
func (r *rig) want(q *vhosttest.Queue, status byte, kind uint32, sector uint64, data ...span) vhosttest.Answer {
	r.t.Helper()
	answer, err := q.Do(ioOrder{Type: kind, Sector: sector, Data: data})
	if err != nil || answer.Status != status {
		r.t.Fatalf("request %d at sector %d: got %+v, %v, want status %d", kind, sector, answer, err, status)
	}
	return answer
}

// collect waits for answers, which must all be good, and returns their slots.
func (r *rig) collect(q *vhosttest.Queue, n int) (slots []int) {
	r.t.Helper()
	for range n {
		answer, err := q.Await(vhosttest.Timeout)
		slots = append(slots, answer.Slot)
		if err != nil || answer.Status != wire.StatusOK {
			r.t.Fatalf("got %+v, %v after %d of %d answers", answer, err, len(slots)-1, n)
		}
	}
	return slots
}

// stored reads the volume past the front end.
func (r *rig) stored(off, n int) []byte {
	r.t.Helper()
	h, err := r.gw.Open(context.Background(), "v")
	must(r.t, err)
	defer h.Release()
	data := make([]byte, n)
	must(r.t, h.Read(context.Background(), data, int64(off)))
	return data
}

func (r *rig) problems() []problem.Problem { return testkit.ProblemsOf(r.socket.Troubles()) }

// wantComplaint waits until the socket reports a client's failure with these words.
func (r *rig) wantComplaint(words string) {
	r.t.Helper()
	until(r.t, "a client has failed", func() bool {
		return slices.ContainsFunc(r.problems(), func(p problem.Problem) bool { return p.Kind == problem.VhostFailing })
	})
	if p := testkit.ExpectProblem(r.t, r.problems(), problem.VhostFailing, "v"); !strings.Contains(p.What, words) {
		r.t.Errorf("the problem is %q, want %q", p.What, words)
	}
}

func data(g *vhosttest.Guest, off, n int) span { return span{Address: g.DataAt + off, Len: n} }

func bytesOf(g *vhosttest.Guest, s span) []byte { return g.Memory[s.Address:][:s.Len] }

func fill(p []byte, seed byte) []byte {
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(p)
	return p
}

// blockRange writes the range of a discard or of a write of zeroes into the guest's memory.
func blockRange(g *vhosttest.Guest, sector uint64, sectors, flags uint32) span {
	at := data(g, len(g.Memory)-g.DataAt-kib, wire.RangeSize)
	copy(bytesOf(g, at), wire.Body(sector, sectors, flags))
	return at
}
