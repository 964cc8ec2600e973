package remote_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
)

// seat is an MDS of several, as a client sees it: it leads, names the leader, or hangs.
type seat struct {
	pb.UnimplementedMetaServer
	pb.UnimplementedMembersServer
	addr   string
	leader atomic.Pointer[string] // nil: this one hangs
	term   atomic.Uint64
	calls  atomic.Int64
}

func (s *seat) PutRecord(ctx context.Context, _ *pb.PutRecordRequest) (*pb.PutRecordReply, error) {
	s.calls.Add(1)
	switch leader := s.leader.Load(); {
	case leader == nil:
		<-ctx.Done()
		return nil, ctx.Err()
	case *leader != s.addr:
		return nil, pb.ToStatus(&backend.OtherMDSError{Address: *leader, Term: s.term.Load()})
	}
	return &pb.PutRecordReply{Version: s.term.Load()}, nil
}

func (s *seat) Who(ctx context.Context, _ *pb.WhoRequest) (*pb.MemberList, error) {
	leader := s.leader.Load()
	if leader == nil {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return &pb.MemberList{LeaderAddress: *leader, Leader: 1, Term: s.term.Load()}, nil
}

func (s *seat) believes(leader *seat, term uint64) {
	s.term.Store(term)
	s.leader.Store(&leader.addr)
}

func takeSeat(t *testing.T) *seat {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	s := &seat{addr: l.Addr().String()}
	server := grpc.NewServer()
	pb.RegisterMetaServer(server, s)
	pb.RegisterMembersServer(server, s)
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	t.Cleanup(func() {
		server.Stop()
		<-served
	})
	return s
}

func TestTheLeaderThatAnMDSNamesIsAskedAtOnce(t *testing.T) {
	leakCheck(t)
	a, b := takeSeat(t), takeSeat(t)
	a.believes(b, 7)
	b.believes(b, 7)
	m := dialMeta(t, remote.MetaOptions{}, a.addr) // it was not told of b
	for range 3 {
		begun := time.Now()
		if version, err := m.PutRecord(t.Context(), "k", nil, 0); err != nil || version != 7 {
			t.Fatalf("version %d, %v", version, err)
		}
		if took := time.Since(begun); took > time.Second {
			t.Errorf("it took %v", took)
		}
	}
	if n := a.calls.Load(); n != 1 {
		t.Errorf("the one that does not lead was asked %d times, want once", n)
	}
}

func TestACallToALeaderThatHangsGoesToTheNext(t *testing.T) {
	leakCheck(t)
	a, b, c := takeSeat(t), takeSeat(t), takeSeat(t)
	for _, s := range []*seat{a, b, c} {
		s.believes(a, 1)
	}
	m := dialMeta(t, remote.MetaOptions{AttemptTimeout: time.Minute, CallTimeout: time.Minute}, a.addr, b.addr, c.addr)
	if _, err := m.PutRecord(t.Context(), "k", nil, 0); err != nil {
		t.Fatal(err)
	}
	a.leader.Store(nil)
	time.AfterFunc(400*time.Millisecond, func() { // an election takes its time
		b.believes(c, 2)
		c.believes(c, 2)
	})
	if version, err := m.PutRecord(t.Context(), "k", nil, 0); err != nil || version != 2 {
		t.Errorf("term %d, %v, want that of the next leader", version, err)
	}
}

// Two that name each other must not keep a client busy.
func TestMDSThatNameEachOtherAreAskedWithPauses(t *testing.T) {
	leakCheck(t)
	a, b := takeSeat(t), takeSeat(t)
	a.believes(b, 1)
	b.believes(a, 1)
	m := dialMeta(t, remote.MetaOptions{CallTimeout: time.Second}, a.addr, b.addr)
	if _, err := m.PutRecord(t.Context(), "k", nil, 0); err == nil {
		t.Error("somebody has answered")
	}
	if n := a.calls.Load() + b.calls.Load(); n > 100 {
		t.Errorf("%d calls within a second", n)
	}
}
