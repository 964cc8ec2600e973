// Command ask has a chunkserver without TLS do what no command can, for make.sh:
//
//	ask ADDRESS snapshot COPYSET...   take raft snapshots
//	ask ADDRESS delete COUNT          delete so many volumes from copyset 1, none of which exists
package main

import (
	"context"
	"log"
	"os"
	"strconv"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/opencurve/curve-nbd/backend/pb"
)

func main() {
	conn, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		log.Fatal(err)
	}
	server, ctx := pb.NewChunkClient(conn), context.Background()
	var calls errgroup.Group
	calls.SetLimit(32)
	for _, arg := range os.Args[3:] {
		n, err := strconv.Atoi(arg)
		if err != nil {
			log.Fatal(err)
		}
		if os.Args[2] == "snapshot" {
			calls.Go(func() error {
				_, err := server.SnapshotCopyset(ctx, &pb.SnapshotCopysetRequest{Copyset: uint32(n)})
				return err
			})
			continue
		}
		const firstUnused = 1_000_000
		unused := []*pb.ChunkRef{{Id: firstUnused, Copyset: 1, Size: 1 << 20}}
		for i := range uint64(n) {
			calls.Go(func() error {
				_, err := server.DeleteChunks(ctx, &pb.DeleteChunksRequest{Copyset: 1, Volume: firstUnused + i, Chunks: unused})
				return err
			})
		}
	}
	if err := calls.Wait(); err != nil {
		log.Fatal(err)
	}
}
