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
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// MaxRequestBytes bounds a request, which holds a name and a few numbers.
const MaxRequestBytes = 64 << 10

// Limits of the socket.
const (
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
	// methods has every registered call, by its name without the service.
	methods map[string]method
}

// method is a call with the implementation of its service.
type method struct {
	grpc.MethodDesc
	service     any
	description protoreflect.MethodDescriptor
}

// RegisterService implements grpc.ServiceRegistrar. It offers the calls on the socket, and to a Remote.
func (s *Server) RegisterService(desc *grpc.ServiceDesc, service any) {
	s.grpc.RegisterService(desc, service)
	for _, m := range desc.Methods {
		found, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(desc.ServiceName + "." + m.MethodName))
		s.methods[m.MethodName] = method{m, service, found.(protoreflect.MethodDescriptor)}
	}
}

// NewServer makes a server that is not serving yet, in the sense of the health
// service too: call SetServing when the gateway's listeners are up.
func NewServer(gw Gateway, devices Devices, targets Targets, permissions Permissions) *Server {
	attended := new(attendedTasks)
	s := new(Server)
	*s = Server{
		attended: attended,
		methods:  map[string]method{},
		service:  &service{gw: gw, devices: devices, Targets: targets, Permissions: permissions},
		grpc: grpc.NewServer(
			grpc.MaxRecvMsgSize(MaxRequestBytes),
			grpc.MaxConcurrentStreams(maxConcurrentCalls),
			grpc.ConnectionTimeout(handshakeTimeout),
			grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: idleConnectionLimit}),
			grpc.UnaryInterceptor(s.intercept(nil)),
			grpc.WaitForHandlers(true),
		),
		health: health.NewServer(),
	}
	controlpb.RegisterControlServer(s, s.service)
	healthpb.RegisterHealthServer(s, s.health)
	s.SetServing(false)
	return s
}

// Intercept has every call pass through an interceptor. Call it at most once, before Serve.
func (s *Server) Intercept(i grpc.UnaryServerInterceptor) { s.inner = i }

// intercept returns what all calls pass through. guard is nil on the socket.
func (s *Server) intercept(guard grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		for _, around := range []grpc.UnaryServerInterceptor{s.inner, s.attended.intercept, guard, toStatus(s.service.gw)} {
			if inside := handler; around != nil {
				handler = func(ctx context.Context, req any) (any, error) { return around(ctx, req, info, inside) }
			}
		}
		return handler(ctx, req)
	}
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
