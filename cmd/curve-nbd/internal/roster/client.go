package roster

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/endpoint"
)

// patience is how long a silent MDS delays a call.
const patience = 2 * time.Second

// States of a Gateway.
const (
	Online  = "online"
	Down    = "down"
	Stopped = "stopped"
)

// Gateway is a row of `gateway list`. Its JSON form is a contract with scripts.
type Gateway struct {
	// Owner is the name under which the gateway holds volumes.
	Owner       string `json:"owner"`
	Host        string `json:"host"`
	Address     string `json:"address"`
	State       string `json:"state"`
	Version     string `json:"version"`
	OpenVolumes uint32 `json:"open_volumes"`
	StartedAt   string `json:"started_at"`
	SeenAt      string `json:"seen_at"`
}

// Announce tells every MDS about a gateway. An MDS that misses it gets the next announcement.
func Announce(ctx context.Context, links *identity.Links, mds []string, a *pb.Announcement) {
	_ = askEach(ctx, links, mds, func(ctx context.Context, _ int, c pb.RosterClient) error {
		_, err := c.Announce(ctx, a)
		return err
	})
}

// List returns the gateways that any MDS knows. It fails only if no MDS answers.
func List(ctx context.Context, links *identity.Links, mds []string) ([]Gateway, error) {
	answers := make([][]*pb.Announcement, len(mds))
	err := askEach(ctx, links, mds, func(ctx context.Context, i int, c pb.RosterClient) error {
		list, err := c.ListGateways(ctx, &pb.ListGatewaysRequest{}, grpc.MaxCallRecvMsgSize(2*maxGateways*maxAnnouncement))
		answers[i] = list.GetGateways()
		return err
	})
	return merge(slices.Concat(answers...)), err
}

// Known is List for the service of this process.
func Known(ctx context.Context, service pb.RosterServer) []Gateway {
	list, _ := service.ListGateways(ctx, &pb.ListGatewaysRequest{}) // it reads its memory
	return merge(list.GetGateways())
}

// merge keeps the newest announcement of each gateway.
func merge(all []*pb.Announcement) []Gateway {
	slices.SortFunc(all, func(a, b *pb.Announcement) int {
		return cmp.Or(slices.Compare(a.Owner, b.Owner), cmp.Compare(a.AgeNs, b.AgeNs))
	})
	list := []Gateway{}
	for _, a := range slices.CompactFunc(all, func(a, b *pb.Announcement) bool { return slices.Equal(a.Owner, b.Owner) }) {
		age := time.Duration(a.AgeNs)
		g := Gateway{
			Owner: string(a.Owner), Host: string(a.Host), Address: a.Address, State: Online, Version: a.Version, OpenVolumes: a.OpenVolumes,
			StartedAt: time.Unix(0, a.StartedAtNs).UTC().Format(time.RFC3339), SeenAt: time.Now().Add(-age).UTC().Format(time.RFC3339),
		}
		if a.Stopped {
			g.State = Stopped
		} else if age > downAfter {
			g.State = Down
		}
		list = append(list, g)
	}
	return list
}

// askEach calls all MDS at once, and returns an error if every call has failed.
func askEach(ctx context.Context, links *identity.Links, mds []string, ask func(context.Context, int, pb.RosterClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	failures := make([]error, len(mds))
	var asking sync.WaitGroup
	for i, address := range mds {
		asking.Go(func() {
			conn, err := endpoint.Connect(links, identity.MDS, address)
			if err == nil {
				defer conn.Close()
				err = ask(ctx, i, pb.NewRosterClient(conn))
			}
			failures[i] = pb.FromStatus("MDS at "+address, err)
		})
	}
	asking.Wait()
	if slices.Contains(failures, nil) {
		return nil
	}
	return errors.Join(failures...)
}
