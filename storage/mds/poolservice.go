package mds

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
)

// poolService implements pb's service Pools.
type poolService struct {
	pb.UnimplementedPoolsServer
	mds *MDS
}

func (s *poolService) CreatePool(ctx context.Context, r *pb.PoolInfo) (*pb.PoolsReply, error) {
	return &pb.PoolsReply{}, s.mds.CreatePool(ctx, r.ToBackend().Pool)
}

func (s *poolService) RemovePool(ctx context.Context, r *pb.PoolRequest) (*pb.PoolsReply, error) {
	return &pb.PoolsReply{}, s.mds.RemovePool(ctx, r.GetName())
}

func (s *poolService) SetReplicas(ctx context.Context, r *pb.SetReplicasRequest) (*pb.PoolsReply, error) {
	return &pb.PoolsReply{}, s.mds.SetReplicas(ctx, r.GetName(), int(r.GetReplicas()), r.GetMayLower())
}

func (s *poolService) ListPools(ctx context.Context, _ *pb.ListPoolsRequest) (*pb.PoolList, error) {
	all, err := s.mds.ListPools(ctx)
	return &pb.PoolList{Pools: each.Map(all, pb.PoolOf)}, err
}

func (s *poolService) CheckPool(_ context.Context, r *pb.PoolRequest) (*pb.PoolsReply, error) {
	return &pb.PoolsReply{}, s.mds.CheckRoom(backend.PoolKey(r.GetName()), 0)
}

func (s *poolService) RegisterInPool(ctx context.Context, r *pb.RegisterRequest) (*pb.Server, error) {
	return (&topologyService{mds: s.mds}).Register(ctx, r)
}

func (s *poolService) CloneIntoPool(ctx context.Context, r *pb.CloneIntoPoolRequest) (*pb.Volume, error) {
	spec := backend.VolumeSpec{Name: string(r.GetName()), Pool: r.GetPool(), Encrypt: r.GetEncrypt()}
	return reply(pb.VolumeOf)(s.mds.cloneSnapshot(ctx, backend.VolumeID(r.GetSnapshot()), spec, r.GetKept()))
}

func (s *poolService) ListMisplaced(ctx context.Context, r *pb.MoveRequest) (*pb.SegmentIndexes, error) {
	found, err := s.mds.mover.misplaced(ctx, backend.VolumeID(r.GetVolume()), backend.PoolKey(r.GetPool()))
	return &pb.SegmentIndexes{Indexes: each.ID[uint32](found)}, err
}

func (s *poolService) BeginMove(ctx context.Context, r *pb.MoveRequest) (*pb.Volume, error) {
	return reply(pb.VolumeOf)(s.mds.mover.beginMove(ctx, backend.VolumeID(r.GetVolume()), backend.PoolKey(r.GetPool()), r.GetBytes()))
}

func (s *poolService) SwitchCopy(ctx context.Context, r *pb.SwitchSegmentRequest) (*pb.SwitchReply, error) {
	steps, err := each.Try(append([]*pb.SwitchSegmentRequest{r}, r.GetMore()...), func(one *pb.SwitchSegmentRequest) (backend.MoveStep, error) {
		to, err := one.GetSegment().ToBackend()
		return backend.MoveStep{To: to, Ticket: one.GetTicket()}, err
	})
	if err != nil {
		return nil, err
	}
	switched, err := s.mds.mover.switchSegments(ctx, backend.VolumeID(r.GetVolume()), backend.Epoch(r.GetEpoch()), steps)
	return &pb.SwitchReply{Switched: switched}, err
}

func (s *poolService) EndMove(ctx context.Context, r *pb.MoveRequest) (*pb.PoolsReply, error) {
	return &pb.PoolsReply{}, s.mds.mover.endMove(ctx, backend.VolumeID(r.GetVolume()))
}

func (s *poolService) AdvanceCopy(ctx context.Context, r *pb.AdvanceCopyRequest) (*pb.CopyStep, error) {
	asked := each.Map(append([]*pb.AdvanceCopyRequest{r}, r.GetMore()...), func(one *pb.AdvanceCopyRequest) backend.MoveAdvance {
		return backend.MoveAdvance{Volume: backend.VolumeID(r.GetVolume()), Index: backend.SegmentIndex(one.GetIndex()), Done: one.GetDone(), Bulk: r.GetBulk()}
	})
	steps, err := s.mds.mover.advance(ctx, asked)
	if err != nil {
		return nil, err
	} else if len(steps) == 1 && steps[0].Ticket == 0 {
		return nil, errNoMoveNeeded
	}
	all := each.Map(steps, func(step backend.MoveStep) *pb.CopyStep {
		if step.Ticket == 0 {
			return &pb.CopyStep{}
		}
		return &pb.CopyStep{From: pb.SegmentOf(step.From), To: pb.SegmentOf(step.To), Since: step.Since, Next: step.Next, Ticket: step.Ticket, Batch: uint32(step.Batch)}
	})
	all[0].More = all[1:]
	return all[0], nil
}

func (s *poolService) CutTransient(ctx context.Context, r *pb.MoveRequest) (*pb.PoolsReply, error) {
	return &pb.PoolsReply{}, s.mds.cutTransient(ctx, backend.VolumeID(r.GetVolume()))
}
