package control

import (
	"strings"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// StatusOf is a gateway's status as it goes over the socket.
func StatusOf(s gateway.Status) *controlpb.Status {
	m := &controlpb.Status{
		Version: s.Version, Pid: int64(s.PID), StartedAtNs: pb.NsOf(s.StartedAt), DataDir: s.DataDir, Listeners: s.Listeners,
		InFlightRequests: s.InFlightRequests, InFlightBytes: s.InFlightBytes, BufferBytes: s.BufferBytes, ReadOnly: s.ReadOnly,
		ClusterTls: s.ClusterTLS, OpenNbd: s.OpenNBD, SecureNbd: s.SecureNBD, LimitWarnings: s.LimitWarnings,
	}
	if c := s.CurveBS; c != nil {
		m.Curvebs = &controlpb.CurveBS{Mds: c.MDS, ClusterId: c.ClusterID, User: c.User, Unfenced: c.Unfenced,
			Release: c.Release, DirtyHoles: c.Lacks.DirtyHoles, NoRecovery: c.Lacks.NoRecovery, SnapshotServers: c.SnapshotServers}
	}
	for _, t := range s.Troubles {
		m.Troubles = append(m.Troubles, &controlpb.Trouble{
			Volume: t.Volume, Requests: t.Requests, SinceNs: pb.NsOf(t.Since), Problem: problemOf(t), MutedUntil: t.Problem.MutedUntil,
			What: strings.ToValidUTF8(t.What, "?"), // words of an operating system
		})
	}
	for _, e := range s.Exports {
		m.Exports = append(m.Exports, &controlpb.Export{
			Name: e.Name, SizeBytes: e.SizeBytes, Epoch: uint64(e.Epoch), Connections: e.Connections,
			Queued: int64(e.Queued), OldestQueuedNs: int64(e.OldestQueued),
			Reads: e.Reads, Writes: e.Writes, ReadBytes: e.ReadBytes, WriteBytes: e.WriteBytes, Errors: e.Errors,
			Stalls: stallsOf(e.Stalls), Lost: e.Lost, Migrated: e.Migrated, Standby: e.Standby, Owner: e.Owner, Clients: clientsOf(e.Clients),
		})
	}
	return m
}

// problemOf encodes the problem of a trouble, and returns nil if it has none.
func problemOf(t gateway.Trouble) []byte {
	if t.Problem.Kind == "" {
		return nil
	}
	return problem.ListOf(t.Problem).Encode()
}

func stallsOf(stalls []gateway.Stall) (m []*controlpb.Stall) {
	for _, s := range stalls {
		m = append(m, &controlpb.Stall{
			Copyset: uint32(s.Copyset), SinceNs: pb.NsOf(s.Since), Waiting: int64(s.Waiting), For: s.For, Leader: uint32(s.Leader), Term: s.Term,
		})
	}
	return m
}

func clientsOf(clients []gateway.Client) (m []*controlpb.Client) {
	for _, c := range clients {
		m = append(m, &controlpb.Client{
			Id: c.ID, Address: c.Address, Pid: int64(c.PID), Uid: int64(c.UID), Kernel: c.Kernel, Vhost: c.Vhost,
			SinceNs: pb.NsOf(c.Since), ActiveNs: pb.NsOf(c.Active), InFlight: c.InFlight,
			Reads: c.Reads, Writes: c.Writes, ReadBytes: c.ReadBytes, WriteBytes: c.WriteBytes,
		})
	}
	return m
}
