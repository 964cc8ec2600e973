package control

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// ErrUnreachable means that no gateway answers.
var ErrUnreachable = errors.New("gateway unreachable")

// withoutMDS are the calls that work while no MDS answers, and may take long for other reasons.
var withoutMDS = map[string]bool{
	controlpb.Control_GetStatus_FullMethodName:         true,
	controlpb.Views_GetView_FullMethodName:             true,
	controlpb.Control_ListDevices_FullMethodName:       true,
	controlpb.Control_UnmapDevice_FullMethodName:       true,
	controlpb.Control_DisconnectClients_FullMethodName: true,
}

// toStatus converts a handler's errors to gRPC statuses. It also cancels a handler early if no MDS answers, since the
// caller would otherwise time out and blame the gateway.
func toStatus(gw Gateway) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (resp any, err error) {
		do := func(ctx context.Context) error {
			resp, err = handler(ctx, req)
			return err
		}
		if withoutMDS[info.FullMethod] {
			err = do(ctx)
		} else {
			err = backend.WhileMetaAnswers(ctx, gw.CheckMeta, do)
		}
		return resp, pb.ToStatus(err)
	}
}

// gatewayConn converts the status of each call to a gateway back to the handler's error. If the gateway did not answer,
// the error is ErrUnreachable.
type gatewayConn struct {
	connection
	address string
}

type connection interface {
	grpc.ClientConnInterface
	io.Closer
}

func (c gatewayConn) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	err := c.connection.Invoke(ctx, method, req, reply, opts...)
	if _, isStatus := status.FromError(err); err == nil || !isStatus {
		return err
	}
	if meant := pb.ServiceError(err); meant != nil {
		return meant
	}
	if end, limited := ctx.Deadline(); status.Code(err) == codes.DeadlineExceeded && limited && time.Now().Before(end) {
		return gaveUp(status.Convert(err).Message())
	}
	return callFailed(c.address, status.Convert(err))
}

// gaveUp is the answer of a gateway that could not finish in time, and says what it has waited for. Callers treat it like
// any other timeout.
type gaveUp string

func (why gaveUp) Error() string { return string(why) }
func (gaveUp) Unwrap() error     { return ErrUnreachable }

func callFailed(addr string, st *status.Status) error {
	switch st.Code() {
	case codes.Unavailable:
		return fmt.Errorf("%w: the gateway at %s went away: %s", ErrUnreachable, addr, st.Message())
	case codes.DeadlineExceeded:
		return fmt.Errorf("%w: the gateway at %s did not answer in time", ErrUnreachable, addr)
	case codes.Unimplemented:
		return fmt.Errorf("%w: the gateway at %s is of another version: %s; upgrade the older program", backend.ErrNotSupported, addr, st.Message())
	case codes.Canceled:
		return fmt.Errorf("%w: call to the gateway at %s", context.Canceled, addr)
	case codes.Unknown:
		return errors.New(st.Message())
	}
	return fmt.Errorf("gateway at %s: %s: %s", addr, st.Code(), st.Message())
}
