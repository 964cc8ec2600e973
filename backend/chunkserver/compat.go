package chunkserver

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/version"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// This file serves releases 1 and 2 during a rolling upgrade.

// askMembers is for a cluster with a server of release 2, which has the features but reports no version to the MDS.
func (v *clusterVersion) askMembers(f version.Feature, members backend.ReplicaStatus) error {
	known := v.askConditions([]backend.CopysetID{members.Copyset})
	for _, id := range slices.Concat(members.Voters, members.Learners) {
		switch c := known[id]; {
		case id == v.id() || c.version >= f.Since:
		case c.known:
			return f.Missing(id)
		case f.Optional:
			return fmt.Errorf("%w: %v is away, and may not know %s", backend.ErrNotSupported, id, f.Name)
		}
	}
	return nil
}

// announceFeatures sets the flags for which release 2 asks.
func announceFeatures(m *pb.ServerStatus) {
	m.Digests, m.Snapshots, m.Clones, m.Reverts = true, true, true, true
}

// announcedVersion tells release 1 from later ones by these flags.
func announcedVersion(m *pb.ServerStatus) uint32 {
	if m.GetDigests() && m.GetSnapshots() && m.GetReverts() {
		return version.Release2
	}
	return version.Release1
}

// unwellInRelease1 interprets the status of a server that gives no sync time, and only describes what is wrong.
func unwellInRelease1(m *pb.ServerStatus) bool { return m.GetSyncNs() == 0 && m.GetTrouble() != "" }

// fingerprintsIn returns the fingerprints in a request. Of the checksums that release 1 sends, only holes will match.
func fingerprintsIn(m *pb.ExportChunkRequest) []uint64 {
	have := m.GetFingerprints()
	if len(have) == 0 {
		for _, sum := range m.GetHave() {
			have = append(have, uint64(sum))
		}
	}
	return have
}

// holesOf has release 1 send every block that is not a hole on both sides.
func holesOf(fingerprints []uint64) []uint32 {
	const noChecksum = 2 // 1 is that of blocks whose CRC is 0
	have := make([]uint32, len(fingerprints))
	for i, f := range fingerprints {
		if f != 0 {
			have[i] = noChecksum
		}
	}
	return have
}

// serveGRPC serves a gateway of release 1, which has no data connections.
func (s *ioService) serveGRPC(ctx context.Context, stream pb.Stream) error {
	return s.newStream(stream, pb.Caller(ctx)).serve(ctx)
}
