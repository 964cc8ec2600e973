// Package csidriver is the driver for the Container Storage Interface, beside a gateway.
//
// It stores nothing on a disk. The ID of a volume or a snapshot is its name at the gateway, and each call looks at the
// gateway and the kernel for what is left to do. Devices belong to the gateway, so the driver may be killed at any
// time.
//
// Volumes are mapped as Movable. Unlike the device of a plain map, such a device also fails at its gateway's next start
// if restored metadata have forgotten its open.
package csidriver

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

// Name is the provisioner of a StorageClass.
const Name = "csi.curve-nbd"

// Options of Serve. All are required.
type Options struct {
	Gateway admin.Gateway
	NodeID  string
	// Directory is where the driver's volumes are among the gateway's.
	Directory string
	Version   string
	Log       *slog.Logger
}

// Serve answers calls until ctx ends, and finishes those that are under way.
func Serve(ctx context.Context, on net.Listener, o Options) error {
	all := &calls{log: o.Log}
	server := grpc.NewServer(grpc.UnaryInterceptor(all.intercept), grpc.StreamInterceptor(all.interceptStream))
	csi.RegisterIdentityServer(server, &identity{Options: o})
	csi.RegisterControllerServer(server, &controller{Options: o})
	csi.RegisterGroupControllerServer(server, &groups{Options: o})
	csi.RegisterSnapshotMetadataServer(server, &changes{Options: o})
	csi.RegisterNodeServer(server, &node{Options: o, passphrases: passphrases{dir: passphraseDir}})
	defer context.AfterFunc(ctx, server.GracefulStop)()
	return server.Serve(callerListener{on})
}

// calls lets one call at a time work on a volume or a name, and gives errors their status codes.
type calls struct {
	log     *slog.Logger
	running sync.Map // a channel that closes at the end of the call, by subject
}

func (c *calls) intercept(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	method, subject := path.Base(info.FullMethod), ""
	switch r := req.(type) {
	case interface{ GetVolumeId() string }:
		subject = r.GetVolumeId()
	case interface{ GetName() string }:
		subject = r.GetName()
	}
	changes := subject != "" && !strings.Contains(method, "Get")
	if changes {
		done := make(chan struct{})
		for other, busy := c.running.LoadOrStore(subject, done); busy; other, busy = c.running.LoadOrStore(subject, done) {
			select {
			case <-other.(chan struct{}):
			case <-ctx.Done():
				return nil, status.Errorf(codes.Aborted, "another call still works on %.200q", subject)
			}
		}
		defer close(done)
		defer c.running.Delete(subject)
	}
	began := time.Now()
	reply, err := handler(ctx, req)
	for changes && isMDSAway(err) && time.Since(began) < mdsTimeout && waits.Sleep(ctx, time.Second) { // each call is idempotent
		reply, err = handler(ctx, req)
	}
	if err != nil { // a request may have secrets, so it is not logged
		c.log.Warn("call failed", "method", method, "subject", subject, "error", err)
		return nil, statusOf(err)
	} else if changes {
		c.log.Info("call done", "method", method, "subject", subject)
	}
	return reply, nil
}

func (c *calls) interceptStream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if err := handler(service, stream); err != nil {
		c.log.Warn("call failed", "method", path.Base(info.FullMethod), "error", err)
		return statusOf(err)
	}
	return nil
}

// mdsTimeout lets a call outlast an election of the MDS, so that the claim gets no warning for it.
const mdsTimeout = 30 * time.Second

func isMDSAway(err error) bool {
	return errors.Is(err, backend.ErrUnreachable) && !errors.Is(err, control.ErrUnreachable)
}

var statusCodes = []struct {
	err  error
	code codes.Code
}{
	{backend.ErrUnreachable, codes.Unavailable}, {backend.ErrClosed, codes.Unavailable},
	{backend.ErrOutcomeUnknown, codes.Unavailable}, {context.DeadlineExceeded, codes.DeadlineExceeded}, {context.Canceled, codes.Canceled},
	{backend.ErrNotFound, codes.NotFound}, {backend.ErrExists, codes.AlreadyExists}, {backend.ErrInvalid, codes.InvalidArgument},
	{backend.ErrNotSupported, codes.InvalidArgument}, {backend.ErrBusy, codes.FailedPrecondition}, {backend.ErrReadOnly, codes.FailedPrecondition},
	{backend.ErrNoSpace, codes.ResourceExhausted}, {backend.ErrDenied, codes.PermissionDenied}, {media.ErrForeign, codes.FailedPrecondition},
	{media.ErrUnseen, codes.FailedPrecondition},
}

func statusOf(err error) error {
	if errors.Is(err, control.ErrUnreachable) {
		return status.Error(codes.Unavailable, "no gateway answers the driver: see the logs of the gateway and the driver on this node")
	}
	for _, row := range statusCodes {
		if errors.Is(err, row.err) {
			return status.Error(row.code, plain.Name(strings.TrimPrefix(err.Error(), backend.ErrInvalid.Error()+": ")))
		}
	}
	code, text := codes.Internal, err.Error()
	if inner, has := errors.AsType[statusError](err); has { // its text begins with its code
		code, text = inner.GRPCStatus().Code(), strings.Replace(text, inner.Error(), inner.GRPCStatus().Message(), 1)
	}
	return status.Error(code, plain.Name(text))
}

type statusError interface {
	error
	GRPCStatus() *status.Status
}

// isFinal says whether Kubernetes assumes that a failed call has left nothing behind.
func isFinal(err error) bool {
	return !slices.Contains([]codes.Code{codes.Aborted, codes.Canceled, codes.DeadlineExceeded, codes.Unavailable}, status.Code(statusOf(err)))
}

// require refuses a request that lacks one of these fields.
func require(req proto.Message, fields ...protoreflect.Name) error {
	m := req.ProtoReflect()
	for _, name := range fields {
		if !m.Has(m.Descriptor().Fields().ByName(name)) {
			return status.Errorf(codes.InvalidArgument, "the request has no %s", name)
		}
	}
	return nil
}
