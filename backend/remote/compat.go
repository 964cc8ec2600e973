package remote

import (
	"context"
	"errors"
	"net"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/version"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// This file serves chunkservers of releases 1 and 2 during a rolling upgrade.

// openFrames opens a data connection on raw, or a gRPC stream if the chunkserver is of release 1.
func (k *link) openFrames(life context.Context, raw net.Conn) (pb.Stream, error) {
	data, err := pb.OpenData(raw)
	if errors.Is(err, pb.ErrOnlyGRPC) {
		raw.Close()
		return pb.OpenIO(life, k.conn)
	}
	return data, err
}

// CheckClones returns ErrNotSupported if a chunkserver does not know clones. Release 1 does not; release 2
// does, but reports no version to the MDS.
func (c *Chunks) CheckClones(ctx context.Context, id backend.ServerID) error {
	status, err := askServer(ctx, c, id, pb.ChunkClient.GetServerStatus, &pb.GetServerStatusRequest{Brief: true})
	if err == nil && !status.GetClones() {
		err = version.Clones.Missing(id)
	}
	return err
}
