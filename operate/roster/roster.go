// Package roster knows the gateways of a cluster.
//
// Each gateway announces itself to every MDS, which keeps the last announcement in memory. The list therefore costs
// no raft entry, survives a failover, and needs no quorum. A gateway drops out after a day of silence, or when all
// MDS have restarted.
package roster

import (
	"context"
	"fmt"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

const (
	// Every is the time between two announcements of a gateway.
	Every     = 5 * time.Second
	downAfter = 3 * Every
	keepFor   = 24 * time.Hour
	// Beyond maxGateways, the gateway that was silent for longest drops out.
	maxGateways     = 16 << 10
	maxAnnouncement = 1024
)

type service struct {
	pb.UnimplementedRosterServer
	last *lru.Cache[string, heard]
}

type heard struct {
	said *pb.Announcement
	at   time.Time
}

// NewService returns the roster of one MDS.
func NewService() pb.RosterServer {
	last, _ := lru.New[string, heard](maxGateways) // fails for a size of 0
	return &service{last: last}
}

func (s *service) Announce(ctx context.Context, a *pb.Announcement) (*pb.AnnounceReply, error) {
	if proto.Size(a) > maxAnnouncement {
		return nil, fmt.Errorf("%w: an announcement has at most %d bytes", backend.ErrInvalid, maxAnnouncement)
	}
	at := time.Now()
	if a.Stopped && a.AgeNs > 0 { // an operator reports a dead gateway as stopped, with its last address and time
		at = at.Add(-time.Duration(a.AgeNs))
	} else if from, ok := peer.FromContext(ctx); ok {
		a.Address = endpoint.Host(from.Addr.String())
	}
	s.last.Add(string(a.Owner), heard{a, at})
	return &pb.AnnounceReply{}, nil
}

func (s *service) ListGateways(context.Context, *pb.ListGatewaysRequest) (*pb.GatewayList, error) {
	var list pb.GatewayList
	for _, h := range s.last.Values() {
		if age := time.Since(h.at); age < keepFor {
			a := proto.CloneOf(h.said)
			a.AgeNs = int64(age)
			list.Gateways = append(list.Gateways, a)
		}
	}
	return &list, nil
}
