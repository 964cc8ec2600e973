package daemon

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

// peersTimeout bounds the call that lists the other servers, because a server must also start without an MDS.
const peersTimeout = time.Second

// guardDisk refuses a data directory whose disk is not mounted, and notes the mount point for the next start.
func (s *server) guardDisk(dir string) error {
	table := site.ReadMounts()
	if err := table.Check(dir, s.config.TLS.Dir); err != nil {
		return err
	}
	if err := table.Remember(dir, s.config.TLS.Dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("cannot note where the disk is mounted", "error", err)
	}
	return nil
}

// port is a listener of a server, with the two flags that decide its address.
type port struct {
	listenFlag, listen       string
	advertiseFlag, advertise string
	on                       net.Addr
}

// address returns where others find the port. It refuses a loopback address if any of the peers is on another machine.
func (p port) address(ctx context.Context, peers func() []string) (string, error) {
	address, err := endpoint.Advertised(p.advertiseFlag, cmp.Or(p.advertise, endpoint.Named(p.listen, p.on)), p.on)
	flag, given, loopback := p.advertiseFlag, p.advertise, endpoint.Host(p.advertise)
	if p.advertise == "" {
		flag, given, loopback = p.listenFlag, p.listen, endpoint.Host(p.on.String())
	}
	if err != nil || !endpoint.MeansLoopback(loopback) {
		return address, err
	}
	for _, peer := range peers() {
		if endpoint.IsElsewhere(ctx, peer) {
			return "", plain.UsageErrorf("--%s %s is the loopback address %s, which the server at %s on another machine cannot reach: "+
				"give this machine's address on the network, or a name that /etc/hosts does not map to loopback", flag, given, loopback, peer)
		}
	}
	return address, nil
}

// peersOf returns the addresses of the MDS and, unless only this machine can reach the MDS, of the chunkservers.
func peersOf(ctx context.Context, meta *remote.Meta) []string {
	all := meta.Addresses()
	if !slices.ContainsFunc(all, func(a string) bool { return !endpoint.MeansLoopback(endpoint.Host(a)) }) {
		return all
	}
	ctx, cancel := timing.Within(ctx, meta, peersTimeout)
	defer cancel()
	servers, _ := meta.Servers(ctx)
	for _, s := range servers {
		all = append(all, s.Address)
	}
	return all
}
