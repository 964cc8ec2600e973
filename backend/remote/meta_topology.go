package remote

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
)

type topologyCall[Req, Resp any] func(pb.TopologyClient, context.Context, Req, ...grpc.CallOption) (Resp, error)

// askTopology makes a call of service Topology. All of them are repeatable.
func askTopology[Req, Resp any](ctx context.Context, m *Meta, method topologyCall[Req, Resp], req Req) (resp Resp, err error) {
	return askService(ctx, m, pb.NewTopologyClient, method, req)
}

// Register implements backend.Topology.
func (m *Meta) Register(ctx context.Context, info backend.ServerInfo) (backend.ServerInfo, error) {
	if info.Pool.Name != "" {
		return converted(askPools(ctx, m, pb.PoolsClient.RegisterInPool, pb.RegisterOf(info)))
	}
	return converted(askTopology(ctx, m, pb.TopologyClient.Register, pb.RegisterOf(info)))
}

// Heartbeat implements backend.Topology.
func (m *Meta) Heartbeat(ctx context.Context, r backend.Report) (backend.Instructions, error) {
	return converted(askTopology(ctx, m, pb.TopologyClient.Heartbeat, pb.HeartbeatOf(r)))
}

// Servers implements backend.Topology.
func (m *Meta) Servers(ctx context.Context) ([]backend.ServerInfo, error) {
	resp, err := askTopology(ctx, m, pb.TopologyClient.ListServers, &pb.ListServersRequest{})
	if err != nil {
		return nil, err
	}
	return pb.ServerInfos(resp.GetServers())
}

// Copysets implements backend.Topology.
func (m *Meta) Copysets(ctx context.Context) ([]backend.CopysetInfo, error) {
	return converted(askTopology(ctx, m, pb.TopologyClient.ListCopysets, &pb.ListCopysetsRequest{}))
}

// CopysetsWithNotes is Copysets with the findings of the MDS. Up to release 2, an MDS has none.
func (m *Meta) CopysetsWithNotes(ctx context.Context) ([]backend.CopysetInfo, backend.ClusterNotes, error) {
	resp, err := askTopology(ctx, m, pb.TopologyClient.ListCopysets, &pb.ListCopysetsRequest{})
	infos, err := converted(resp, err)
	return infos, backend.ClusterNotes{Awaited: resp.GetAwaited(), Warnings: resp.GetWarnings(), Pools: each.Map(resp.GetPools(), (*pb.PoolInfo).ToBackend)}, err
}

// CreateCopysets implements backend.Topology.
func (m *Meta) CreateCopysets(ctx context.Context, n, replicas int) error {
	_, err := askTopology(ctx, m, pb.TopologyClient.CreateCopysets, &pb.CreateCopysetsRequest{Count: int64(n), Replicas: int64(replicas)})
	return err
}

// Retire moves the replicas of a chunkserver to others. To repeat it is no error. ErrNotFound.
func (m *Meta) Retire(ctx context.Context, id backend.ServerID) error {
	_, err := askTopology(ctx, m, pb.TopologyClient.RetireServer, &pb.RetireServerRequest{Server: uint32(id)})
	return err
}

// Recover returns how a copyset without a majority can go on from its remaining replica, and starts that if confirmed
// is set. It may be repeated. It fails with ErrNotFound, or with ErrInvalid if the copyset needs no recovery or has no
// replica left.
func (m *Meta) Recover(ctx context.Context, id backend.CopysetID, confirmed bool) (backend.Recovery, error) {
	resp, err := askTopology(ctx, m, pb.TopologyClient.RecoverCopyset, &pb.RecoverCopysetRequest{Copyset: uint32(id), Confirmed: confirmed})
	return resp.ToBackend(), err
}

// Forget removes a chunkserver that is gone for good from the list. It may be repeated. It fails with ErrNotFound, or
// with ErrBusy if the server is alive or replicas still have to move away from it.
func (m *Meta) Forget(ctx context.Context, id backend.ServerID) error {
	_, err := askTopology(ctx, m, pb.TopologyClient.ForgetServer, &pb.ForgetServerRequest{Server: uint32(id)})
	return err
}

// Maintain announces that a chunkserver will be away for the time d or, if d is 0, that it is back. It may be repeated.
// It fails with ErrNotFound, or with ErrBusy if a copyset would have no majority without the server.
func (m *Meta) Maintain(ctx context.Context, id backend.ServerID, d time.Duration) error {
	_, err := askTopology(ctx, m, pb.TopologyClient.MaintainServer, &pb.MaintainServerRequest{Server: uint32(id), ForNs: int64(d)})
	return err
}

// Explain returns the plan for a copyset, and the reasons for or against each chunkserver as its holder. ErrNotFound.
func (m *Meta) Explain(ctx context.Context, id backend.CopysetID) (backend.Explanation, error) {
	resp, err := askTopology(ctx, m, pb.TopologyClient.ExplainCopyset, &pb.ExplainCopysetRequest{Copyset: uint32(id)})
	return resp.ToBackend(), err
}

// Speed sets how much disk bandwidth the copying of replicas may use, and returns the setting. With "" it changes
// nothing.
func (m *Meta) Speed(ctx context.Context, speed backend.Speed) (backend.Speed, error) {
	resp, err := askTopology(ctx, m, pb.TopologyClient.SetSpeed, &pb.SetSpeedRequest{Speed: string(speed)})
	return backend.Speed(resp.GetSpeed()), err
}

// RepairLost returns the chunkservers whose replicas are not being rebuilt, because too many servers fell silent at
// once. If confirmed is set, the MDS gives these servers up.
func (m *Meta) RepairLost(ctx context.Context, confirmed bool) ([]backend.ServerID, error) {
	resp, err := askTopology(ctx, m, pb.TopologyClient.RepairLost, &pb.RepairLostRequest{Confirmed: confirmed})
	return resp.ToBackend(), err
}

// Server describes a chunkserver. The answer may be as old as MetaOptions.Fresh, and older while no
// MDS can be reached. ErrNotFound.
func (m *Meta) Server(ctx context.Context, id backend.ServerID) (backend.ServerInfo, error) {
	for _, maxAge := range []time.Duration{m.opts.Fresh, 0} {
		book, err := m.servers.get(ctx, struct{}{}, maxAge)
		if err != nil {
			return backend.ServerInfo{}, fmt.Errorf("address of %s: %w", id, err)
		}
		if info, ok := book[id]; ok {
			return info, nil
		}
	}
	return backend.ServerInfo{}, fmt.Errorf("%w: the MDS knows no %s", backend.ErrNotFound, id)
}

func (m *Meta) askServers(ctx context.Context, _ struct{}) (map[backend.ServerID]backend.ServerInfo, error) {
	infos, err := m.Servers(ctx)
	if err != nil {
		return nil, err
	}
	book := make(map[backend.ServerID]backend.ServerInfo, len(infos))
	for _, s := range infos {
		book[s.ID] = s
	}
	return book, nil
}

// Restore says whether the metadata were restored, and what is newer than they are.
func (m *Meta) Restore(ctx context.Context) (backend.Restore, error) {
	resp, err := askTopology(ctx, m, pb.TopologyClient.GetRestore, &pb.GetRestoreRequest{})
	return resp.ToBackend(), err
}

// AcceptRestore ends a restore of the metadata. It returns ErrBusy while backend.Restore.Kept lists anything.
func (m *Meta) AcceptRestore(ctx context.Context) error { return m.AcceptRestoreGivingUp(ctx, nil) }

// AcceptRestoreGivingUp is AcceptRestore, but first destroys what is kept for some volumes.
func (m *Meta) AcceptRestoreGivingUp(ctx context.Context, volumes []backend.VolumeID) error {
	_, err := askTopology(ctx, m, pb.TopologyClient.AcceptRestore, &pb.AcceptRestoreRequest{GiveUp: each.ID[uint64](volumes)})
	return err
}

// ReleaseHeld lets some of the volumes of backend.Restore.Held expire, after their whole time in the recycle bin.
func (m *Meta) ReleaseHeld(ctx context.Context, volumes []backend.VolumeID) (err error) {
	if len(volumes) > 0 {
		_, err = askTopology(ctx, m, pb.TopologyClient.AcceptRestore, &pb.AcceptRestoreRequest{ReleaseHeld: each.ID[uint64](volumes)})
	}
	return err
}
