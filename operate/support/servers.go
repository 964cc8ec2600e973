package support

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// maxChunkservers keeps the archive of a large cluster small enough to send.
const maxChunkservers = 32

// serverParts has the diagnostics of each MDS, and of the chunkservers. Chunkservers with trouble come first.
func (s Sources) serverParts() (parts []part) {
	add := func(id string, role pki.Role, address string) {
		for _, name := range []string{"goroutines", "metrics", "log"} {
			parts = append(parts, part{name: fmt.Sprintf("servers/%s-%s.txt", strings.ReplaceAll(id, "/", "_"), name), read: s.diagnostics(role, address, name)})
		}
	}
	for _, m := range s.Cluster.MDS {
		add(m.ID, pki.MDS, m.Address)
	}
	var troubled, well []topology.Chunkserver
	for _, c := range s.Cluster.Chunkservers {
		if c.State == string(backend.ServerOnline) {
			well = append(well, c)
		} else if c.State != string(backend.ServerRetired) {
			troubled = append(troubled, c)
		}
	}
	all := slices.Concat(troubled, well)
	for _, c := range all[:min(len(all), maxChunkservers)] {
		add(c.ID, pki.Chunkserver, c.Address)
	}
	return parts
}

func (s Sources) diagnostics(role pki.Role, address, name string) reader {
	return func(ctx context.Context) ([]byte, error) {
		conn, err := endpoint.Connect(s.Links, role, address)
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		reply, err := pb.NewDiagnosticsClient(conn).GetDiagnostics(ctx, &pb.DiagnosticsRequest{Name: name}, grpc.MaxCallRecvMsgSize(maxFileBytes))
		return reply.GetText(), pb.FromStatus(fmt.Sprintf("%s at %s", role, address), err)
	}
}
