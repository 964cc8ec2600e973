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

// headBytes covers the superblocks of ext4 and XFS, and the first header of LUKS2.
const headBytes = 16 << 10

// AddLayers has the server answer the calls of layers.proto, and those of service Keys. Call it before Serve.
func (s *Server) AddLayers(g *gateway.Gateway, tasks *volumetask.Service) {
	controlpb.RegisterLayersServer(s, &layerService{gateway: g, tasks: tasks, volumes: s.service})
	keys, _ := g.Traits().StoreKeys.(pb.KeyStore)
	pb.RegisterKeysServer(s, pb.KeyService{Of: keys})
}

// Layers has the calls of layers.proto.
func (c *Client) Layers() controlpb.LayersClient { return controlpb.NewLayersClient(c.conn) }

// CloneVolume makes a volume that begins as a snapshot, or as another volume is now.
func (c *Client) CloneVolume(ctx context.Context, source, name string) (backend.VolumeInfo, error) {
	return c.CloneAs(ctx, source, backend.VolumeSpec{Name: name})
}

// CloneAs is that of gateway.Gateway.
func (c *Client) CloneAs(ctx context.Context, source string, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	if err := c.CheckEncryptionIf(ctx, spec.Encrypt); err != nil {
		return backend.VolumeInfo{}, err
	}
	return volume(c.Layers().CloneVolume(ctx, &controlpb.CloneVolumeRequest{Source: source, Name: spec.Name, Pool: spec.Pool, Encrypt: spec.Encrypt}))
}

func cloneSpecOf(req *controlpb.CloneVolumeRequest) backend.VolumeSpec {
	return backend.VolumeSpec{Name: req.GetName(), Pool: req.GetPool(), Encrypt: req.GetEncrypt()}
}

type layerService struct {
	controlpb.UnsafeLayersServer
	gateway *gateway.Gateway
	tasks   *volumetask.Service
	volumes *service
}

func (s *layerService) CloneVolume(ctx context.Context, req *controlpb.CloneVolumeRequest) (*pb.Volume, error) {
	if s.tasks != nil && s.gateway.Traits().SnapshotServer != nil && backend.PoolKey(req.GetPool()) == "" && !req.GetEncrypt() {
		v, err := s.tasks.CloneVolume(ctx, req.GetSource(), req.GetName())
		return pb.VolumeOf(v), err
	}
	v, err := s.gateway.CloneAs(ctx, req.GetSource(), cloneSpecOf(req))
	return pb.VolumeOf(v), err
}

func (s *layerService) CloneUnchanged(ctx context.Context, req *controlpb.CloneVolumeRequest) (*pb.Volume, error) {
	v, err := s.gateway.CloneUnchanged(ctx, req.GetSource(), cloneSpecOf(req))
	return pb.VolumeOf(v), err
}

func (s *layerService) GetCloneDepth(ctx context.Context, req *pb.GetVolumeRequest) (*controlpb.CloneDepth, error) {
	depth, err := s.gateway.CloneDepth(ctx, string(req.GetName()))
	if err != nil {
		return nil, err
	}
	kept, err := s.gateway.KeptSources(ctx, string(req.GetName()))
	return &controlpb.CloneDepth{Sources: int32(depth), KeptSources: int32(len(kept))}, err
}

func (s *layerService) StartFlatten(ctx context.Context, req *pb.GetVolumeRequest) (*controlpb.Task, error) {
	t, err := s.tasks.StartFlatten(ctx, string(req.GetName()))
	return taskOf(t), err
}

func (s *layerService) StartRollback(ctx context.Context, req *controlpb.StartRollbackRequest) (*controlpb.Task, error) {
	if at := strings.LastIndexByte(req.GetSnapshot(), '@'); at > 0 && s.gateway.Traits().SnapshotServer != nil {
		if err := s.volumes.checkUnused(ctx, req.GetSnapshot()[:at], false); errors.Is(err, backend.ErrBusy) {
			return nil, fmt.Errorf("a rollback on CurveBS gives the volume a new ID, which a unit would not follow: %w", err)
		}
	}
	t, err := s.tasks.StartRollback(ctx, req.GetSnapshot(), req.GetDiscard())
	return taskOf(t), err
}

func (s *layerService) ListChanges(ctx context.Context, req *controlpb.ListChangesRequest) (*controlpb.ChangePage, error) {
	extents, err := s.gateway.Changes(ctx, req.GetSnapshot(), req.GetLater(), req.GetOffset(), changePage)
	return rangesOf(extents, req.GetOffset()), err
}

func (s *layerService) ListAllocated(ctx context.Context, req *controlpb.ListAllocatedRequest) (*controlpb.ChangePage, error) {
	extents, err := s.gateway.Allocation(ctx, req.GetName(), req.GetOffset(), changePage)
	return rangesOf(extents, req.GetOffset()), err
}

func (s *layerService) GetHead(ctx context.Context, req *pb.GetVolumeRequest) (*controlpb.Head, error) {
	data, err := s.gateway.Head(ctx, string(req.GetName()), headBytes)
	return &controlpb.Head{Data: data}, err
}

func (s *layerService) LendSnapshot(ctx context.Context, req *pb.GetVolumeRequest) (*pb.Volume, error) {
	v, err := s.tasks.LendSnapshot(ctx, string(req.GetName()))
	return pb.VolumeOf(v), err
}

func (s *layerService) GetChangeMark(ctx context.Context, req *pb.GetVolumeRequest) (*controlpb.ChangeMark, error) {
	epoch, changes, err := s.gateway.ChangeMark(ctx, string(req.GetName()))
	return &controlpb.ChangeMark{Epoch: uint64(epoch), Changes: changes}, err
}

// rangesOf leaves out the holes among extents that begin at off.
func rangesOf(extents []backend.Extent, off int64) *controlpb.ChangePage {
	page := &controlpb.ChangePage{}
	for _, e := range extents {
		if !e.Hole {
			page.Ranges = append(page.Ranges, &controlpb.ChangePage_Range{Offset: off, Length: e.Length})
		}
		off += e.Length
	}
	if len(extents) == changePage {
		page.NextOffset = off
	}
	return page
}
