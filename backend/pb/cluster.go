package pb

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const clusterHeader = "curve-cluster"

// ForCluster returns a context whose calls name the cluster that they are meant for. With "", any cluster will do.
func ForCluster(ctx context.Context, cluster string) context.Context {
	if cluster == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, clusterHeader, cluster)
}

// CheckCluster refuses a call that is meant for another cluster than that of this MDS. The caller treats the error like
// a missing answer, and asks the next MDS.
func CheckCluster(header metadata.MD, own string) error {
	meant := header.Get(clusterHeader)
	if own == "" || len(meant) == 0 || meant[0] == own {
		return nil
	}
	return status.Errorf(codes.Unavailable, "the MDS is of another cluster than %.40q, or has lost its metadata: "+
		"see `curve-nbd mds rebuild --help`; to change to the other cluster, start a gateway again, and a chunkserver on a new directory, keeping its old one", meant[0])
}
