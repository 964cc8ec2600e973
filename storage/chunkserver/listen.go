package chunkserver

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/reflection"

	"github.com/opencurve/curve-nbd/backend/pb"
)

const (
	// maxControlMessage bounds a message of the unary calls, in bytes: the blocks of an export, or
	// the ids of maxChunksPerCall chunks.
	maxControlMessage = 4 << 20
	// Flow-control windows of a client's stream and connection, in bytes.
	streamWindow = 16 << 20
	connWindow   = 32 << 20
	// streamsPerConn bounds the calls and streams of one connection.
	streamsPerConn = 256
	// keepaliveMin is the least time between two keepalive pings of a client. The server itself
	// sends one after keepaliveAfter, so that connections of dead machines are closed.
	keepaliveMin     = 5 * time.Second
	keepaliveAfter   = 30 * time.Second
	keepaliveTimeout = 10 * time.Second
)

// newGRPC returns the gRPC server with the chunk service, health and reflection.
func newGRPC(io *ioService, c *control) (*grpc.Server, *health.Server) {
	s := grpc.NewServer(
		grpc.InitialWindowSize(streamWindow),
		grpc.InitialConnWindowSize(connWindow),
		grpc.MaxConcurrentStreams(streamsPerConn),
		grpc.MaxRecvMsgSize(pb.MaxFrame),
		grpc.MaxSendMsgSize(pb.MaxFrame),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: keepaliveMin, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: keepaliveAfter, Timeout: keepaliveTimeout}),
		experimental.BufferPool(pb.Pool),
		grpc.WriteBufferSize(2*paceBurst), // one system call for each message of an export
		grpc.ChainUnaryInterceptor(pb.AuthorizeUnary, withStatus),
		grpc.StreamInterceptor(pb.AuthorizeStream),
		grpc.WaitForHandlers(true), // Stop ends their contexts; the replicas close after it
	)
	pb.RegisterChunkServer(s, c)
	pb.RegisterNetworkServer(s, pb.NetworkService{})
	alive := health.NewServer()
	grpc_health_v1.RegisterHealthServer(s, alive)
	reflection.Register(s)
	return s, alive
}
