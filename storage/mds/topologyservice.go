package mds

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// topologyService implements pb's service Topology.
type topologyService struct {
	pb.UnimplementedTopologyServer
	mds *MDS
}

func (s *topologyService) Register(ctx context.Context, r *pb.RegisterRequest) (*pb.Server, error) {
	if err := checkCaller(ctx, r.GetUuid()); err != nil {
		return nil, err
	}
	if r.GetVersion() < version.Oldest {
		return nil, version.TooOld(backend.ErrNotFound, "this chunkserver") // only ErrNotFound makes it exit
	}
	return reply(pb.ServerOf)(s.mds.Register(ctx, r.ToBackend()))
}

func (s *topologyService) Heartbeat(ctx context.Context, r *pb.HeartbeatRequest) (*pb.HeartbeatReply, error) {
	if err := checkCaller(ctx, r.GetUuid()); err != nil {
		return nil, err
	}
	if r.GetVersion() < version.Oldest {
		return nil, version.TooOld(backend.ErrNotSupported, "this chunkserver")
	}
	in, err := s.mds.Heartbeat(ctx, r.ToBackend())
	if err == nil {
		in.GuardedUpTo, err = s.mds.lastChunkID(ctx, store.GuardedChunkIDs)
	}
	return reply(pb.InstructionsOf)(in, err)
}

func (s *topologyService) ListServers(ctx context.Context, _ *pb.ListServersRequest) (*pb.ServerList, error) {
	if err := s.mds.AwaitSurvey(ctx); err != nil {
		return nil, err
	}
	infos, err := s.mds.Servers(ctx)
	return &pb.ServerList{Servers: pb.ServersOf(infos)}, err
}

func (s *topologyService) ListCopysets(ctx context.Context, _ *pb.ListCopysetsRequest) (*pb.CopysetList, error) {
	if err := s.mds.AwaitSurvey(ctx); err != nil {
		return nil, err
	}
	infos, err := s.mds.Copysets(ctx)
	if err != nil {
		return nil, err
	}
	list, notes := pb.CopysetsOf(infos), s.mds.Notes()
	notes.Warnings = append(notes.Warnings, s.mds.warningsOfSecrets()...)
	list.Awaited, list.Warnings, list.Pools = notes.Awaited, notes.Warnings, each.Map(notes.Pools, pb.PoolOf)
	return list, nil
}

func (s *topologyService) CreateCopysets(ctx context.Context, r *pb.CreateCopysetsRequest) (*pb.CreateCopysetsReply, error) {
	return &pb.CreateCopysetsReply{}, s.mds.CreateCopysets(ctx, int(r.GetCount()), int(r.GetReplicas()))
}

func (s *topologyService) ForgetServer(ctx context.Context, r *pb.ForgetServerRequest) (*pb.ForgetServerReply, error) {
	defer s.mds.WakePurger() // a purge may have waited for this chunkserver
	return &pb.ForgetServerReply{}, s.mds.Forget(ctx, backend.ServerID(r.GetServer()))
}

func (s *topologyService) RetireServer(ctx context.Context, r *pb.RetireServerRequest) (*pb.RetireServerReply, error) {
	return &pb.RetireServerReply{}, s.mds.Retire(ctx, backend.ServerID(r.GetServer()))
}

func (s *topologyService) GetRestore(ctx context.Context, _ *pb.GetRestoreRequest) (*pb.Restore, error) {
	return reply(pb.RestoreOf)(s.mds.Restore(ctx))
}

func (s *topologyService) AcceptRestore(ctx context.Context, r *pb.AcceptRestoreRequest) (*pb.AcceptRestoreReply, error) {
	if held := r.GetReleaseHeld(); len(held) > 0 {
		return &pb.AcceptRestoreReply{}, s.mds.ReleaseHeld(ctx, each.ID[backend.VolumeID](held))
	}
	return &pb.AcceptRestoreReply{}, s.mds.AcceptRestoreGivingUp(ctx, each.ID[backend.VolumeID](r.GetGiveUp()))
}

func (s *topologyService) RecoverCopyset(ctx context.Context, r *pb.RecoverCopysetRequest) (*pb.Recovery, error) {
	return reply(pb.RecoveryOf)(s.mds.Recover(ctx, backend.CopysetID(r.GetCopyset()), r.GetConfirmed()))
}

func (s *topologyService) MaintainServer(ctx context.Context, r *pb.MaintainServerRequest) (*pb.MaintainServerReply, error) {
	return &pb.MaintainServerReply{}, s.mds.Maintain(ctx, backend.ServerID(r.GetServer()), time.Duration(r.GetForNs()))
}

func (s *topologyService) ExplainCopyset(ctx context.Context, r *pb.ExplainCopysetRequest) (*pb.Explanation, error) {
	return reply(pb.ExplanationOf)(s.mds.Explain(ctx, backend.CopysetID(r.GetCopyset())))
}

func (s *topologyService) SetSpeed(ctx context.Context, r *pb.SetSpeedRequest) (*pb.SetSpeedReply, error) {
	speed, err := s.mds.Speed(ctx, backend.Speed(r.GetSpeed()))
	return &pb.SetSpeedReply{Speed: string(speed)}, err
}

func (s *topologyService) RepairLost(ctx context.Context, r *pb.RepairLostRequest) (*pb.RepairLostReply, error) {
	return reply(pb.LostOf)(s.mds.RepairLost(ctx, r.GetConfirmed()))
}
