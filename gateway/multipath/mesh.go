package multipath

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// Mesh is a gateway's end of the links between gateways. Set its fields before any node uses it.
type Mesh struct {
	// Name is the gateway's name as an owner of volumes, Host is the name of its machine, and Cluster is the cluster's
	// id.
	Name, Host, Cluster string
	// Addresses are where other gateways reach the listener of Serve.
	Addresses []string
	// Dial connects to another gateway, and authenticates it.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Scale returns the cluster's time scale.
	Scale func() timing.Scale

	nodes    sync.Map // *Node by protocol
	origins  sync.Map // maps a gateway's name to the IP address from which it has last connected
	draining atomic.Bool
	// reserved counts the bytes that forwarded commands hold outside the gateway's buffers; see maxReserve.
	reserved atomic.Int64
}

// maxLinks bounds the links that other gateways have made.
const maxLinks = 1024

// Serve accepts links until the listener is closed, and then ends them. The listener must authenticate its peers.
func (m *Mesh) Serve(l net.Listener) {
	var serving errgroup.Group
	serving.SetLimit(maxLinks)
	ctx, cancel := context.WithCancel(context.Background())
	_ = socket.AcceptEach(l, nil, func(conn net.Conn) {
		if !serving.TryGo(func() error { return m.serveLink(ctx, conn) }) {
			_ = conn.Close()
		}
	})
	cancel()
	_ = serving.Wait() // the gateway that has dialled a link logs why it has ended
}

func (m *Mesh) serveLink(ctx context.Context, conn net.Conn) (err error) {
	link := forward.NewLink(ctx, conn, m.Scale().Gateway().Renew)
	defer func() { link.Close(err) }()
	f, err := link.Receive()
	if err != nil || f.Kind != greet || f.Len > maxGreeting {
		return cmp.Or(err, forward.ErrMalformed)
	}
	data, err := link.ReadAll(&f)
	if err != nil {
		return err
	}
	v := &peerConn{link: link, lanes: map[uint32]*inboundLane{}}
	answer(link, f.ID, data, func(_ context.Context, g greeting) (string, error) {
		node, serves := m.nodes.Load(g.Protocol)
		if !serves || g.Version != linkVersion || g.Cluster != m.Cluster || g.To != m.Name {
			return "", fmt.Errorf("this is gateway %s of cluster %s, with links of version %d", m.Name, m.Cluster, linkVersion)
		}
		v.node, v.name = node.(*Node), g.From
		if ip, _, err := net.SplitHostPort(conn.RemoteAddr().String()); err == nil {
			m.origins.Store(g.From, ip)
		}
		return g.Padding, nil
	})
	if v.node == nil {
		_, err = link.Receive() // the other side hangs up when it has read the reason
	} else if v.node.running.Start(v.node.life, v.serve) {
		<-link.Context().Done()
	}
	return err
}

func (m *Mesh) allNodes() (all []*Node) {
	for _, n := range m.nodes.Range {
		all = append(all, n.(*Node))
	}
	return all
}

// addressesOf returns the addresses at which to dial a peer. A peer behind NAT does not know its public address, so the
// address from which it has last connected is added.
func (m *Mesh) addressesOf(p *peer) []string {
	if ip, known := m.origins.Load(p.name); known {
		_, port, _ := net.SplitHostPort(p.addresses[0])
		if outer := net.JoinHostPort(ip.(string), port); !slices.Contains(p.addresses, outer) {
			return append([]string{outer}, p.addresses...)
		}
	}
	return p.addresses
}
