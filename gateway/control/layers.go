package control

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
)

// changePage is how many extents one answer covers: below 1 MiB.
const changePage = 64 << 10

// AddLayers has the server answer the calls of layers.proto. Call it before Serve.
func (s *Server) AddLayers(g *gateway.Gateway, tasks *volumetask.Service) {
	controlpb.RegisterLayersServer(s.grpc, &layerService{gateway: g, tasks: tasks, volumes: s.service})
}

// Layers has the calls of layers.proto.
func (c *Client) Layers() controlpb.LayersClient { return controlpb.NewLayersClient(c.conn) }

// CloneVolume makes a volume that begins as a snapshot, or as another volume is now.
func (c *Client) CloneVolume(ctx context.Context, source, name string) (backend.VolumeInfo, error) {
	return volume(c.Layers().CloneVolume(ctx, &controlpb.CloneVolumeRequest{Source: source, Name: name}))
}

type layerService struct {
	controlpb.UnsafeLayersServer
	gateway *gateway.Gateway
	tasks   *volumetask.Service
	volumes *service
}

func (s *layerService) CloneVolume(ctx context.Context, req *controlpb.CloneVolumeRequest) (*pb.Volume, error) {
	clone := s.gateway.CloneVolume
	if s.tasks != nil {
		clone = s.tasks.CloneVolume
	}
	v, err := clone(ctx, req.GetSource(), req.GetName())
	return pb.VolumeOf(v), err
}

func (s *layerService) GetCloneDepth(ctx context.Context, req *pb.GetVolumeRequest) (*controlpb.CloneDepth, error) {
	depth, err := s.gateway.CloneDepth(ctx, string(req.GetName()))
	return &controlpb.CloneDepth{Sources: int32(depth)}, err
}

func (s *layerService) StartFlatten(ctx context.Context, req *pb.GetVolumeRequest) (*controlpb.Task, error) {
	t, err := s.tasks.StartFlatten(ctx, string(req.GetName()))
	return TaskOf(t), err
}

func (s *layerService) StartRollback(ctx context.Context, req *controlpb.StartRollbackRequest) (*controlpb.Task, error) {
	if at := strings.LastIndexByte(req.GetSnapshot(), '@'); at > 0 && s.gateway.Traits().SnapshotServer != nil {
		if err := s.volumes.checkUnused(ctx, req.GetSnapshot()[:at], false); errors.Is(err, backend.ErrBusy) {
			return nil, fmt.Errorf("a rollback on CurveBS gives the volume a new ID, which a unit would not follow: %w", err)
		}
	}
	t, err := s.tasks.StartRollback(ctx, req.GetSnapshot(), req.GetDiscard())
	return TaskOf(t), err
}

func (s *layerService) ListChanges(ctx context.Context, req *controlpb.ListChangesRequest) (*controlpb.ChangePage, error) {
	off, page := req.GetOffset(), &controlpb.ChangePage{}
	extents, err := s.gateway.Changes(ctx, req.GetSnapshot(), req.GetLater(), off, changePage)
	for _, e := range extents {
		if !e.Hole {
			page.Ranges = append(page.Ranges, &controlpb.ChangePage_Range{Offset: off, Length: e.Length})
		}
		off += e.Length
	}
	if len(extents) == changePage {
		page.NextOffset = off
	}
	return page, err
}
