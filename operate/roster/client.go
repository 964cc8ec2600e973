package roster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/pki"
)

// mdsTimeout is how long a silent MDS delays a call.
const mdsTimeout = 2 * time.Second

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
	// Age is the time since SeenAt, by the monotonic clock.
	Age time.Duration `json:"-"`
	// Site is zero if the gateway has not announced one.
	Site site.Site `json:"-"`
}

// Machine is the name of the gateway's machine. In Kubernetes that is the node, whose name may differ from Host.
func (g Gateway) Machine() string { return cmp.Or(g.Site.Machine, g.Host) }

// Announce tells every MDS about a gateway. An MDS that misses it gets the next announcement.
func Announce(ctx context.Context, links *pki.Links, mds []string, a *pb.Announcement) {
	if proto.Size(a) > maxAnnouncement {
		a = proto.CloneOf(a)
		a.Site = nil
	}
	_ = askEach(ctx, links, mds, func(ctx context.Context, _ int, c pb.RosterClient) error {
		_, err := c.Announce(ctx, a)
		return err
	})
}

// Forget tells every MDS that a gateway which is down was stopped for good. If it runs again, it is listed again.
func Forget(ctx context.Context, links *pki.Links, mds []string, g Gateway) error {
	started, _ := time.Parse(time.RFC3339, g.StartedAt)
	a := &pb.Announcement{Owner: []byte(g.Owner), Host: []byte(g.Host), Version: g.Version, StartedAtNs: started.UnixNano(), Stopped: true, Address: g.Address}
	// It must be newer than the gateway's own last announcement, whose time is rounded down to a second.
	seen, _ := time.Parse(time.RFC3339, g.SeenAt)
	a.AgeNs = int64(max(time.Since(seen)-time.Second, 1))
	err := askEach(ctx, links, mds, func(ctx context.Context, _ int, c pb.RosterClient) error {
		_, err := c.Announce(ctx, a)
		return err
	})
	if errors.Is(err, backend.ErrDenied) {
		return fmt.Errorf("%w: this needs the certificate of an admin", backend.ErrDenied)
	}
	return err
}

// List returns the gateways that any MDS knows. It fails only if no MDS answers.
func List(ctx context.Context, links *pki.Links, mds []string) ([]Gateway, error) {
	answers := make([][]*pb.Announcement, len(mds))
	err := askEach(ctx, links, mds, func(ctx context.Context, i int, c pb.RosterClient) error {
		list, err := c.ListGateways(ctx, &pb.ListGatewaysRequest{}, grpc.MaxCallRecvMsgSize(2*maxGateways*maxAnnouncement))
		answers[i] = list.GetGateways()
		return err
	})
	return merge(slices.Concat(answers...)), err
}

// Known is like List, for the service of this process. It adds those of the earlier gateways that were down and that
// the service has not heard of, until keepFor has passed.
func Known(ctx context.Context, service pb.RosterServer, earlier ...Gateway) []Gateway {
	list, _ := service.ListGateways(ctx, &pb.ListGatewaysRequest{}) // it reads its memory
	all := merge(list.GetGateways())
	for _, g := range earlier {
		if seen, _ := time.Parse(time.RFC3339, g.SeenAt); g.State == Down && time.Since(seen) < keepFor &&
			!slices.ContainsFunc(all, func(known Gateway) bool { return known.Owner == g.Owner }) {
			all = append(all, g)
		}
	}
	return all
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
			Owner: string(a.Owner), Host: string(a.Host), Address: a.Address, State: Online, Version: a.Version, OpenVolumes: a.OpenVolumes, Site: site.Decode(a.Site), Age: age,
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
func askEach(ctx context.Context, links *pki.Links, mds []string, ask func(context.Context, int, pb.RosterClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, mdsTimeout)
	defer cancel()
	failures := make([]error, len(mds))
	var asking sync.WaitGroup
	for i, address := range mds {
		asking.Go(func() {
			conn, err := endpoint.Connect(links, pki.MDS, address)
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
