package chunkserver

import (
	"os"
	"strings"

	"github.com/opencurve/curve-nbd/backend/pb"
)

// briefTrouble, in bytes, is where a brief status cuts the description of trouble.
const briefTrouble = 200

// statusMessage returns the status of the server for GetServerStatus, without the replicas if it
// shall be brief.
func (s *Server) statusMessage(brief bool) *pb.ServerStatus {
	used, free := s.space.usage()
	m := &pb.ServerStatus{
		Server: uint32(s.ID()), Uuid: s.UUID(), Incarnation: s.io.incarnation, Zone: s.opts.Zone,
		Pid: int64(os.Getpid()), Trouble: s.Trouble(), Draining: s.draining.Load(),
		UsedBytes: used, FreeBytes: free, LogBytes: s.raftLog.Bytes(),
		SyncNs: int64(max(s.syncTime(), 1)), Full: s.space.full.Load(),
		MdsAwaySinceNs: s.mdsAway.Load(), Metadata: pb.ProgressOf(s.metadata.newest()), Follows: s.metadata.isFresh(),
		Digests: true, Snapshots: true, Clones: true, Reverts: true,
		Unwell: s.trouble.Except(troubleSpace, troubleSlow, troubleProgress),
	}
	if brief {
		m.Trouble = m.Trouble[:min(len(m.Trouble), briefTrouble)]
		m.Trouble = strings.ToValidUTF8(m.Trouble, "")
		return m
	}
	for _, id := range s.hosts.ids() {
		m.Replicas = append(m.Replicas, pb.ReplicaOf(s.replicaStatus(id)))
	}
	return m
}
