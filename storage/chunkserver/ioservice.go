package chunkserver

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/socket"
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
	local       localService

	// greeting counts the streams that have sent no HELLO yet. streams and sideStreams count those that have.
	greeting, streams, sideStreams atomic.Int64
	// strangers counts the local connections that have shown no ticket yet.
	strangers atomic.Int64
	// running are the goroutines of the streams, except gRPC's.
	running sync.WaitGroup
	// requests counts the requests that are not complete.
	requests sync.WaitGroup
}

// serve accepts data connections, also on local unless that is nil, and passes all others to calls. When calls stops,
// they end too.
func (s *ioService) serve(on net.Listener, local pb.LocalNet, calls *grpc.Server) error {
	data, rest := socket.Split(on, pb.IsData)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer data.Close()
	s.listenLocally(ctx, local)
	s.running.Go(func() {
		_ = socket.AcceptEach(data, nil, func(conn net.Conn) { s.running.Go(func() { s.serveData(ctx, conn) }) }) // calls gets the error too
	})
	return calls.Serve(rest)
}

func (s *ioService) serveData(ctx context.Context, conn net.Conn) {
	from, _ := conn.RemoteAddr().(backend.Peer)
	s.serveConn(ctx, conn, from, nil)
}

// serveConn serves a data connection of a peer. memory is nil unless the connection is local.
func (s *ioService) serveConn(ctx context.Context, conn net.Conn, from backend.Peer, memory *clientMemory) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	conn.SetDeadline(time.Now().Add(helloTimeout))
	stream, err := pb.OpenData(conn)
	if err != nil {
		return
	}
	conn.SetDeadline(time.Time{})
	st := s.newStream(stream, from)
	st.address, st.memory = conn.RemoteAddr(), memory
	if err = pb.AuthorizeData(from); err == nil {
		err = st.serve(ctx)
	}
	if err != nil && st.idle() {
		stream.Refuse(err)
	}
}

func (s *ioService) newStream(stream pb.Stream, from backend.Peer) *ioStream {
	st := &ioStream{
		ioService: s, stream: stream, updates: make(map[backend.CopysetID]struct{}),
		wake: make(chan struct{}, 1), room: make(chan struct{}, 1), grants: newGrants(from, s.verify, s.log),
	}
	st.active.prev, st.active.next = &st.active, &st.active
	return st
}
