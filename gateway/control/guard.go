package control

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/pki"
)

// Remote answers the calls of a Server for other machines, within the rules and the limits of each caller.
type Remote struct {
	Server  *Server
	Gateway *gateway.Gateway
	Tasks   *task.Runner
	// ReadOnly refuses every call that a viewer may not make.
	ReadOnly bool
	// Refused is told of each call that its rule refuses.
	Refused func(context.Context, error)
	limits  callerLimits
}

// Call makes a call for a remote caller, whose certificate has been verified. decode fills in the request. Errors are
// statuses of gRPC.
func (r *Remote) Call(ctx context.Context, by backend.RemoteCaller, name string, decode func(proto.Message) error) (proto.Message, error) {
	m, known := r.Server.methods[name]
	if !known {
		return nil, pb.ToStatus(fmt.Errorf("%w: this gateway has no call %.40q: /api/v1/openapi.json lists them", backend.ErrNotSupported, name))
	}
	reply, err := m.Handler(m.service, by.Context(ctx), func(req any) error { return pb.ToStatus(decode(req.(proto.Message))) }, r.Server.intercept(r.guard))
	if err != nil {
		return nil, err
	}
	return reply.(proto.Message), nil
}

// guard is a grpc.UnaryServerInterceptor that applies the rules to remote calls.
func (r *Remote) guard(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	by, name := backend.RemoteCallerOf(ctx), path.Base(info.FullMethod)
	ctx, err := r.authorize(ctx, by, name, req.(proto.Message).ProtoReflect())
	if err != nil {
		if errors.Is(err, backend.ErrDenied) || errors.Is(err, backend.ErrNotFound) {
			r.Refused(ctx, fmt.Errorf("%s: %w", name, err))
		}
		return nil, err
	}
	release, err := r.limitWork(ctx, r.Server.methods[name])
	if err != nil {
		return nil, err
	}
	defer release()
	reply, err := handler(ctx, req)
	if tenant := backend.CallingTenant(ctx); err == nil && tenant != "" {
		hideOthers(tenant, reply)
	}
	return reply, err
}

// authorize returns the context for the handler. For a tenant, it completes the request with the tenant's defaults.
func (r *Remote) authorize(ctx context.Context, by backend.RemoteCaller, name string, req protoreflect.Message) (_ context.Context, err error) {
	row, role := rules[name], pki.Role(by.Role)
	switch {
	case row.level == nobody:
		return ctx, fmt.Errorf("%w: this needs the gateway's own machine: run the command there, on its control socket", backend.ErrDenied)
	case r.ReadOnly && row.level != viewers:
		return ctx, fmt.Errorf("this gateway is %w: send changes to another one", backend.ErrReadOnly)
	case role == pki.Admin, role == pki.Viewer && row.level == viewers:
		return ctx, checkPlaces(req)
	case role != pki.Tenant || row.tenants == nil:
		return ctx, fmt.Errorf("%w: a certificate with the role %s may not do this: ask an admin", backend.ErrDenied, role)
	}
	if by.Tenant, err = r.Gateway.Tenant(ctx, backend.TenantOfCertificate(by.Name)); errors.Is(err, backend.ErrNotFound) {
		return ctx, fmt.Errorf("%w: the tenant of the certificate %s does not exist, or was removed: ask an admin", backend.ErrDenied, by.Name)
	} else if err != nil {
		return ctx, err
	}
	ctx = by.Context(ctx)
	if err := checkPlaces(req); err != nil {
		return ctx, err
	}
	return ctx, r.confine(ctx, by.Tenant, row.tenants, req)
}

// checkPlaces refuses a backup place that is more than the name of a target.
func checkPlaces(req protoreflect.Message) error {
	for path, f := range setFields(req, "") {
		if f.ContainingMessage() == placeDescriptor && !slices.Contains([]protoreflect.Name{"name", "plaintext"}, f.Name()) {
			return fmt.Errorf("%w: from another machine, give a backup place only by the name of a target, without %s: `backup target list` shows them",
				backend.ErrDenied, strings.TrimPrefix(path, "place."))
		}
	}
	return nil
}

var placeDescriptor = (*controlpb.BackupPlace)(nil).ProtoReflect().Descriptor()

// setFields returns the fields of a message and of those within it that have a value, by their paths.
func setFields(m protoreflect.Message, prefix string) map[string]protoreflect.FieldDescriptor {
	all := map[string]protoreflect.FieldDescriptor{}
	for f, value := range m.Range {
		path := prefix + string(f.Name())
		if f.Message() == nil || f.Cardinality() == protoreflect.Repeated {
			all[path] = f
		} else {
			maps.Copy(all, setFields(value.Message(), path+"."))
		}
	}
	return all
}
