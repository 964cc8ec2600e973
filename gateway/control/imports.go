package control

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
)

// AddImports passes the calls of Client.StartImport to start. Call it before Serve.
func (s *Server) AddImports(start func(ctx context.Context, uri string, spec backend.VolumeSpec, acceptChanged bool) (task.Task, error)) {
	controlpb.RegisterImportsServer(s, &importService{start: start})
}

// StartImport makes a volume that reads from an NBD export until the task has copied it. For a volume whose import is
// unfinished, it goes on from uri, which must have the same disk unless acceptChanged is set.
func (c *Client) StartImport(ctx context.Context, uri string, spec backend.VolumeSpec, acceptChanged bool) (*controlpb.Task, error) {
	if err := c.CheckEncryptionIf(ctx, spec.Encrypt); err != nil {
		return nil, err
	}
	return controlpb.NewImportsClient(c.conn).StartImport(ctx, &controlpb.StartImportRequest{
		Source: uri, Name: spec.Name, SizeBytes: spec.Size, Geometry: pb.GeometryOf(spec.Geometry), Qos: pb.QosOf(spec.QoS), AcceptChanged: acceptChanged, Pool: spec.Pool,
		Encrypt: spec.Encrypt,
	})
}

type importService struct {
	controlpb.UnsafeImportsServer
	start func(context.Context, string, backend.VolumeSpec, bool) (task.Task, error)
}

func (s *importService) StartImport(ctx context.Context, req *controlpb.StartImportRequest) (*controlpb.Task, error) {
	ctx, cancel := beforeDeadline(ctx) // The error for a silent export must name it, and not the gateway.
	defer cancel()
	spec := backend.VolumeSpec{Name: req.GetName(), Size: req.GetSizeBytes(), Geometry: req.GetGeometry().ToBackend(), QoS: req.GetQos().ToBackend(), Pool: req.GetPool(),
		Encrypt: req.GetEncrypt()}
	return startedTask(s.start(ctx, req.GetSource(), spec, req.GetAcceptChanged()))
}
