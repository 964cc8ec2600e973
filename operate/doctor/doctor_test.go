package doctor

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/pki"
)

// patient is a server with faults.
type patient struct {
	pb.UnimplementedNetworkServer
	skew     time.Duration
	firewall string
	smallMTU bool
	// answered, unless nil, counts the probes of a server that stops after two.
	answered *atomic.Int32
}

func (p patient) Probe(_ context.Context, r *pb.ProbeRequest) (*pb.ProbeReply, error) {
	if p.smallMTU && len(r.Padding) > 9000 || p.answered != nil && p.answered.Add(1) > 2 {
		return nil, status.Error(codes.DeadlineExceeded, "")
	}
	return &pb.ProbeReply{NowNs: time.Now().Add(p.skew).UnixNano(), Failures: slices.Repeat([]string{p.firewall}, len(r.Connect))}, nil
}

func TestEachFaultOfTheNetworkIsOneFinding(t *testing.T) {
	for want, service := range map[string]pb.NetworkServer{
		"":                patient{},
		"clocks warning":  patient{skew: -time.Minute},
		"ports in failed": patient{firewall: "i/o timeout"},
		"MTU failed":      patient{smallMTU: true},
		"probe failed":    patient{answered: new(atomic.Int32)},
		"probe warning":   pb.UnimplementedNetworkServer{},
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		pb.RegisterNetworkServer(server, service)
		go server.Serve(l)
		got, addresses := "", []string{l.Addr().String()}
		for _, f := range Network(t.Context(), nil, []Server{{"mds1", pki.MDS, addresses}}, addresses) {
			if f.Level != OK && f.What != "TLS is off" {
				got += f.Check + " " + string(f.Level)
			}
		}
		server.Stop()
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestFileSystemsThatLoseWritesFail(t *testing.T) {
	for _, c := range []struct {
		kind, option, value string
		want                Level
	}{
		{"ext4", "data", "ordered", OK}, {"xfs", "rw", "", OK}, {"nfs4", "rw", "", Warning},
		{"ext4", "data", "writeback", Failed}, {"btrfs", "nobarrier", "", Failed}, {"xfs", "ro", "", Failed}, {"tmpfs", "rw", "", Failed},
	} {
		if f := fileSystem(site.Mount{Type: c.kind, Options: map[string]string{c.option: c.value}}, "/srv/d1"); f.Level != c.want {
			t.Errorf("%+v: %+v", c, f)
		}
	}
}
