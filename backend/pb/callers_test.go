package pb

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
)

// A new call needs a row, so that who may make it is a decision.
func TestEachCallSaysWhoMayMakeIt(t *testing.T) {
	left := map[string]bool{ioMethod: true}
	for method := range callers {
		left[method] = true
	}
	for _, service := range []grpc.ServiceDesc{Meta_ServiceDesc, Limits_ServiceDesc, Topology_ServiceDesc, Members_ServiceDesc, MetadataCopies_ServiceDesc, Chunk_ServiceDesc, Network_ServiceDesc, Roster_ServiceDesc, Rates_ServiceDesc, Diagnostics_ServiceDesc, Pools_ServiceDesc, Attachments_ServiceDesc, Mirrors_ServiceDesc, Locks_ServiceDesc, Keys_ServiceDesc} {
		var methods []string
		for _, m := range service.Methods {
			methods = append(methods, m.MethodName)
		}
		for _, s := range service.Streams {
			methods = append(methods, s.StreamName)
		}
		for _, m := range methods {
			name := "/" + service.ServiceName + "/" + m
			if len(callers[name]) == 0 {
				t.Errorf("nobody may call %s: give it a row in callers", name)
			}
			delete(left, name)
		}
	}
	delete(left, ioMethod)
	for method := range left {
		t.Errorf("callers has a row for %s, which does not exist", method)
	}
}

func TestCallersAreHeldToTheirRole(t *testing.T) {
	for _, c := range []struct {
		role, method string
		want         codes.Code
	}{
		{"gateway", Meta_RemoveVolume_FullMethodName, codes.OK},
		{"chunkserver", Meta_RemoveVolume_FullMethodName, codes.PermissionDenied},
		{"gateway", Topology_Heartbeat_FullMethodName, codes.PermissionDenied},
		{"gateway", Chunk_TransferLeader_FullMethodName, codes.OK}, // when it does not reach the leader
		{"viewer", Topology_ListServers_FullMethodName, codes.OK},
		{"viewer", Topology_RetireServer_FullMethodName, codes.PermissionDenied},
		{"chunkserver", ioMethod, codes.PermissionDenied},
		{"admin", "/curve.nbd.mds.v1.Meta/Unknown", codes.PermissionDenied},
		{"chunkserver", "/grpc.health.v1.Health/Check", codes.OK},
		{"", Meta_RemoveVolume_FullMethodName, codes.OK}, // without TLS
	} {
		ctx := peer.NewContext(context.Background(), &peer.Peer{Addr: backend.Peer{Role: c.role}})
		called := false
		_, err := AuthorizeUnary(ctx, nil, &grpc.UnaryServerInfo{FullMethod: c.method}, func(context.Context, any) (any, error) {
			called = true
			return nil, nil
		})
		if status.Code(err) != c.want || called != (c.want == codes.OK) {
			t.Errorf("%q calls %s: %v, want %v", c.role, c.method, err, c.want)
		}
	}
}
