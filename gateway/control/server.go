package control

import (
	"context"
	"errors"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// Limits of the server. Requests hold a name and a few numbers.
const (
	maxRequestBytes     = 64 << 10
	maxConcurrentCalls  = 64
	handshakeTimeout    = 5 * time.Second
	idleConnectionLimit = 10 * time.Minute
)

// Server answers the control protocol for one gateway.
type Server struct {
	grpc     *grpc.Server
	health   *health.Server
	attended *attendedTasks
	service  *service
	inner    grpc.UnaryServerInterceptor
}

// NewServer makes a server that is not serving yet, in the sense of the health
// service too: call SetServing when the gateway's listeners are up.
func NewServer(gw Gateway, devices Devices, targets Targets, permissions Permissions) *Server {
	attended := new(attendedTasks)
	s := new(Server)
	*s = Server{
		attended: attended,
		service:  &service{gw: gw, devices: devices, Targets: targets, Permissions: permissions},
		grpc: grpc.NewServer(
			grpc.MaxRecvMsgSize(maxRequestBytes),
			grpc.MaxConcurrentStreams(maxConcurrentCalls),
			grpc.ConnectionTimeout(handshakeTimeout),
			grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: idleConnectionLimit}),
			grpc.ChainUnaryInterceptor(toStatus(gw), attended.intercept, s.intercept),
			grpc.WaitForHandlers(true),
		),
		health: health.NewServer(),
	}
	controlpb.RegisterControlServer(s.grpc, s.service)
	healthpb.RegisterHealthServer(s.grpc, s.health)
	s.SetServing(false)
	return s
}

// Intercept has every call pass through an interceptor. Call it at most once, before Serve.
func (s *Server) Intercept(i grpc.UnaryServerInterceptor) { s.inner = i }

func (s *Server) intercept(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if s.inner == nil {
		return handler(ctx, req)
	}
	return s.inner(ctx, req, info, handler)
}

// SetServing says whether the gateway takes new work.
func (s *Server) SetServing(serving bool) {
	state := healthpb.HealthCheckResponse_NOT_SERVING
	if serving {
		state = healthpb.HealthCheckResponse_SERVING
	}
	s.health.SetServingStatus("", state)
}

// Serve answers on l until Shutdown, which it reports as nil.
func (s *Server) Serve(l net.Listener) error {
	if err := s.grpc.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

// Shutdown stops listening and waits for the calls in progress; when ctx ends
// first it cancels them, waits for their handlers, and returns ctx's error.
func (s *Server) Shutdown(ctx context.Context) error {
	s.health.Shutdown()
	return socket.Shutdown(ctx, s.grpc)
}
