package curvebs

import (
	"context"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/internal/each"
)

// The MDS has a list of clients for each volume. RefreshSession adds a client, and CloseFile or 50 s without a refresh
// removes it. A listed client keeps the volume from being removed or renamed, but excludes no other client. A new MDS
// starts with empty lists.

// clientVersion sorts above every release. A client with a version that sorts too low blocks snapshots.
const clientVersion = "9.9.9"

// The ports that stand for owners are above those of Curve's client, which begin at 9000.
const firstOwnerPort, ownerPorts = 20000, 45000

// client is an entry of a volume's client list. Nothing needs to listen at its port.
type client struct {
	ip   string
	port uint32
}

func (c client) String() string { return fmt.Sprintf("client %.60s:%d", c.ip, c.port) }

// clientFor returns the entry of an owner on this machine. The port is a hash of the owner's name, so a gateway
// recognises its entry after a restart.
func (c *Cluster) clientFor(owner string) client {
	h := fnv.New32a()
	h.Write([]byte(owner))
	if c.opts.Shared {
		return client{c.mds.localIP(), firstSharerPort + h.Sum32()%(firstOwnerPort-firstSharerPort)}
	}
	return client{c.mds.localIP(), firstOwnerPort + h.Sum32()%ownerPorts}
}

// clientsOf returns the client list of a volume, without the guard of a pin.
func (c *Cluster) clientsOf(ctx context.Context, f *file) ([]client, error) {
	all, err := c.entriesOf(ctx, f)
	return without(all, guard), err
}

// entriesOf returns the whole client list of a volume, including the guard of a pin.
func (c *Cluster) entriesOf(ctx context.Context, f *file) (all []client, err error) {
	var answer curvepb.ClientsResponse
	err = c.mds.call(ctx, curvepb.FindClients, &curvepb.PathRequest{Path: f.path.Load()}, &answer)
	if err != nil && statusOf(err) != curvepb.NotFound {
		return nil, fmt.Errorf("clients of volume %q: %w", f.name(), err)
	}
	for _, listed := range answer.Clients {
		all = append(all, client{listed.GetIp(), listed.GetPort()})
	}
	return all, nil
}

// list adds a client to the list of a volume, or refreshes its entry. It returns the file that is now at the volume's
// path, which may be another volume.
func (c *Cluster) list(ctx context.Context, f *file, who client) (*curvepb.File, error) {
	var answer curvepb.RefreshResponse
	request := &curvepb.RefreshRequest{Path: f.path.Load(), Token: new(""), Version: new(clientVersion), Ip: &who.ip, Port: &who.port}
	err := c.mds.call(ctx, curvepb.RefreshSession, request, &answer)
	return answer.File, err
}

func (c *Cluster) unlist(ctx context.Context, f *file, who client) error {
	request := &curvepb.CloseRequest{Path: f.path.Load(), Token: new(""), Ip: &who.ip, Port: &who.port}
	if err := c.mds.call(ctx, curvepb.CloseFile, request, new(curvepb.StatusResponse)); statusOf(err) != curvepb.NotFound {
		return err
	}
	return nil
}

// ownerOf describes the clients that have a volume open, or returns "" if there are none.
func (c *Cluster) ownerOf(f *file, listed []client) string {
	if s := f.session.Load(); s.live() {
		return s.owner
	}
	if c.opts.Shared {
		return describe(c.rivals(listed, c.opts.Owner))
	}
	if len(listed) == 1 && listed[0] == c.clientFor(c.opts.Owner) {
		return c.opts.Owner
	}
	return describe(listed)
}

func without(all []client, one client) []client {
	return slices.DeleteFunc(slices.Clone(all), func(c client) bool { return c == one })
}

func describe(clients []client) string {
	names := each.Map(clients[:min(len(clients), 4)], client.String)
	if len(clients) > len(names) {
		names = append(names, fmt.Sprintf("%d more", len(clients)-len(names)))
	}
	return strings.Join(names, ", ")
}
