package mds

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/tap"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Limits of the server.
const (
	// maxRequestBytes holds a heartbeat of maxCopysets replicas.
	maxRequestBytes = 4 << 20
	// maxCallsPerConnection bounds what one client has in progress.
	maxCallsPerConnection = 256
	handshakeTimeout      = 5 * time.Second
	// clientPing is how often a client may send a keepalive ping. deadClient is how long
	// the server waits for an answer to its own.
	clientPing = 2 * time.Second
	deadClient = 10 * time.Second
)

// Server serves an MDS over gRPC: the services Meta and Topology of pb/mds.proto, health and
// reflection.
type Server struct {
	grpc   *grpc.Server
	health *health.Server
	// added is the interceptor of Intercept, or nil.
	added grpc.UnaryServerInterceptor
	// denied is the function of OnDenied, or nil.
	denied func(ctx context.Context, method string, err error)
}

// NewServer returns a server that calls current for each call, to find the MDS that serves it: see Terms. It refuses
// calls that are meant for another cluster, unless cluster is "".
func NewServer(cluster string, current func(context.Context) (*MDS, error)) *Server {
	s := new(Server)
	*s = Server{
		grpc: grpc.NewServer(
			grpc.InTapHandle(func(ctx context.Context, call *tap.Info) (context.Context, error) {
				return ctx, pb.CheckCluster(call.Header, cluster)
			}),
			grpc.MaxRecvMsgSize(maxRequestBytes),
			grpc.StaticConnWindowSize(maxRequestBytes), // to size it dynamically, gRPC would send a ping after each request
			grpc.MaxConcurrentStreams(maxCallsPerConnection),
			grpc.ConnectionTimeout(handshakeTimeout),
			grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: clientPing, PermitWithoutStream: true}),
			grpc.KeepaliveParams(keepalive.ServerParameters{Time: deadClient, Timeout: deadClient}),
			grpc.ChainUnaryInterceptor(s.watchUnary, pb.AuthorizeUnary, s.interceptAdded, intercept),
			grpc.ChainStreamInterceptor(s.watchStream, pb.AuthorizeStream),
			grpc.StatsHandler(connectionTags{}),
			grpc.WaitForHandlers(true),
		),
		health: health.NewServer(),
	}
	s.grpc.RegisterService(served(pb.Meta_ServiceDesc, current, func(m *MDS) any { return &metaService{mds: m} }), nil)
	s.grpc.RegisterService(served(pb.Topology_ServiceDesc, current, func(m *MDS) any { return &topologyService{mds: m} }), nil)
	s.grpc.RegisterService(served(pb.Limits_ServiceDesc, current, func(m *MDS) any { return &limitService{mds: m} }), nil)
	s.grpc.RegisterService(served(pb.Pools_ServiceDesc, current, func(m *MDS) any { return &poolService{mds: m} }), nil)
	s.grpc.RegisterService(served(pb.Attachments_ServiceDesc, current, func(m *MDS) any { return &attachmentService{mds: m} }), nil)
	s.grpc.RegisterService(served(pb.Mirrors_ServiceDesc, current, func(m *MDS) any { return &mirrorService{mds: m} }), nil)
	s.grpc.RegisterService(served(pb.Keys_ServiceDesc, current, func(m *MDS) any { return &keyService{pb.KeyService{Of: m}, m} }), nil)
	s.grpc.RegisterService(served(pb.Locks_ServiceDesc, current, func(m *MDS) any { return &lockService{mds: m} }), nil)
	pb.RegisterNetworkServer(s.grpc, pb.NetworkService{})
	healthpb.RegisterHealthServer(s.grpc, s.health)
	reflection.Register(s.grpc)
	s.health.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	return s
}

// RegisterService implements grpc.ServiceRegistrar: it adds a service before Serve.
func (s *Server) RegisterService(desc *grpc.ServiceDesc, impl any) {
	s.grpc.RegisterService(desc, impl)
}

// Intercept passes every authorized unary call through i. Call it before Serve.
func (s *Server) Intercept(i grpc.UnaryServerInterceptor) { s.added = i }

func (s *Server) interceptAdded(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if s.added == nil {
		return handler(ctx, req)
	}
	return s.added(ctx, req, info, handler)
}

// OnDenied has f called for every call that ends with backend.ErrDenied. Call it before Serve.
func (s *Server) OnDenied(f func(ctx context.Context, method string, err error)) { s.denied = f }

func (s *Server) watchUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	reply, err := handler(ctx, req)
	return reply, s.noteDenied(ctx, info.FullMethod, err)
}

func (s *Server) watchStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	return s.noteDenied(stream.Context(), info.FullMethod, handler(srv, stream))
}

func (s *Server) noteDenied(ctx context.Context, method string, err error) error {
	if err != nil && s.denied != nil && errors.Is(pb.ServiceError(err), backend.ErrDenied) {
		s.denied(ctx, method, err)
	}
	return err
}

// served returns a copy of desc whose handlers first find the current MDS, and then call the implementation that the
// function of returns for it.
func served(desc grpc.ServiceDesc, current func(context.Context) (*MDS, error), of func(*MDS) any) *grpc.ServiceDesc {
	desc.Methods = slices.Clone(desc.Methods)
	for i := range desc.Methods {
		serve := desc.Methods[i].Handler
		desc.Methods[i].Handler = func(_ any, ctx context.Context, decode func(any) error, interceptor grpc.UnaryServerInterceptor) (any, error) {
			m, err := current(ctx)
			if err != nil {
				return nil, pb.ToStatus(err)
			}
			_ = grpc.SetTrailer(ctx, metadata.Pairs(pb.TimeScaleKey, strconv.Itoa(int(m.scale)))) // it fails only if the caller is gone
			reply, err := m.confirmed(ctx, func() (any, error) { return serve(of(m), ctx, decode, interceptor) })
			if err != nil && errors.Is(pb.ServiceError(err), backend.ErrClosed) {
				// The term ended meanwhile: say where to ask again.
				if _, elsewhere := current(ctx); elsewhere != nil {
					err = pb.ToStatus(elsewhere)
				}
			}
			return reply, err
		}
	}
	return &desc
}

// confirmed serves a call, and returns when a quorum has also confirmed that this MDS leads. An MDS that has been replaced
// unnoticed would give stale answers.
func (m *MDS) confirmed(ctx context.Context, serve func() (any, error)) (any, error) {
	if m.leased == nil {
		return serve()
	}
	confirmation := make(chan error, 1)
	go func() { confirmation <- m.leased.Confirm(ctx) }()
	reply, err := serve()
	if err := <-confirmation; err != nil {
		return nil, pb.ToStatus(err)
	}
	return reply, err
}

// intercept puts the request id of a call into its context, and converts errors into gRPC statuses.
func intercept(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (resp any, err error) {
	if r, ok := req.(interface{ GetRequestId() []byte }); ok {
		ctx, err = nameRequest(ctx, r.GetRequestId())
	}
	if err == nil {
		resp, err = handler(ctx, req)
	}
	return resp, pb.ToStatus(err)
}

func nameRequest(ctx context.Context, id []byte) (context.Context, error) {
	var request store.RequestID
	if len(id) != 0 && len(id) != len(request) {
		return nil, fmt.Errorf("%w: request id of %d bytes: want %d, or none", backend.ErrInvalid, len(id), len(request))
	}
	copy(request[:], id)
	return WithRequest(ctx, request), nil
}

// Serve serves on l until Shutdown; then it returns nil.
func (s *Server) Serve(l net.Listener) error {
	for _, service := range []string{"", pb.Meta_ServiceDesc.ServiceName, pb.Topology_ServiceDesc.ServiceName} {
		s.health.SetServingStatus(service, healthpb.HealthCheckResponse_SERVING)
	}
	if err := s.grpc.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

// Shutdown stops listening and waits for the calls in progress. When ctx ends first, it cancels
// them, waits for their handlers, and returns the error of ctx.
func (s *Server) Shutdown(ctx context.Context) error {
	s.health.Shutdown()
	return socket.Shutdown(ctx, s.grpc)
}
