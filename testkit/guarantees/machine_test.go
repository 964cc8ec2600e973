package guarantees

import (
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/testkit"
)

// machine runs a gateway with the cell's front end. Its name, its files and its clients outlast the gateway.
type machine struct {
	*cell
	name, dir   string
	portalGroup uint16
	server      server
	clients     []client
	handedOver  bool
	// relay is the gateway through which its clients come, if their path is forwarded.
	relay *machine
	// link and gateway are nil while it is stopped.
	link    *link
	gateway *gateway.Gateway
}

// machine starts a further machine.
func (c *cell) machine() *machine {
	c.Helper()
	dir, err := os.MkdirTemp("", "cell") // the name of the test is too long for the path of a socket
	must(c, err)
	c.machines++
	m := &machine{cell: c, name: fmt.Sprintf("gateway %d.%d", c.number, c.machines), dir: dir, portalGroup: c.machines}
	m.server = c.front.install(m)
	c.Cleanup(func() {
		if m.link != nil {
			for _, cl := range m.clients {
				cl.close()
			}
			m.stop()
		}
		os.RemoveAll(dir)
	})
	m.start()
	if c.machines == 1 {
		if c.encrypted {
			must(c, errorOf(testkit.ExportKeys(c.ctx, m.gateway.Traits().StoreKeys, false)))
		}
		must(c, errorOf(m.gateway.CreateVolume(c.ctx, backend.VolumeSpec{Name: c.volume, Size: c.kind.size, Geometry: c.kind.geometry, Encrypt: c.encrypted})))
	}
	return m
}

func (m *machine) logger() *slog.Logger { return m.log.With("at", m.name) }

// start starts the gateway, and lets its clients come back.
func (m *machine) start() {
	m.Helper()
	var err error
	m.link, err = m.storage.connect(m.ctx, m.name)
	must(m, err)
	m.gateway = gateway.New(m.link.meta, m.link.chunks, gateway.Options{Owner: m.name, Logger: m.logger()})
	m.server.start()
	for _, cl := range m.clients {
		cl.resume(m.handedOver)
	}
}

func (m *machine) stop() { m.end(false) }

// handOver is the first half of `serve --replace`, and start is the second.
func (m *machine) handOver() { m.end(true) }

// crash ends the gateway so that nothing which it does on its way out reaches the storage.
func (m *machine) crash() {
	must(m, m.link.sever())
	m.end(false)
}

func (m *machine) end(handOver bool) {
	m.server.stop(handOver)
	_ = m.gateway.Close(m.ctx) // this fails after a crash or a takeover
	m.link.close()
	m.link, m.gateway, m.handedOver = nil, nil, handOver
}

// planStop returns a function that stops a gateway until its leases are over, has another one do something, and starts
// the first again. It must be called before the first machine starts: the lease of a device outlasts its gateway, and only
// a cluster of the cell's own can have its clock set ahead.
func (c *cell) planStop() func(m *machine, do func(other *machine)) {
	expire := func() {}
	if c.front == viaDevice && c.kind == onCluster {
		c.isolate()
		expire = c.storage.(*ownCluster).expireLeases
	}
	return func(m *machine, do func(*machine)) {
		m.stop()
		expire()
		other := c.machine()
		do(other)
		other.stop()
		m.start()
	}
}

func (m *machine) attach(a access) client {
	m.Helper()
	switch {
	case a != distant || m.front == viaNBD:
	case m.kind == onCurveBS:
		a = plain
	default:
		a = migrating
	}
	cl := m.server.attach(a)
	m.clients = append(m.clients, cl)
	return cl
}

// detach ends a client in order.
func (m *machine) detach(cl client) {
	if n, isNamed := cl.(named); isNamed {
		n.leave()
	}
	m.drop(cl)
}

// drop ends a client as a crash does.
func (m *machine) drop(cl client) {
	cl.close()
	m.clients = slices.DeleteFunc(m.clients, func(other client) bool { return other == cl })
}

// farthest returns another machine if the backend can have one, and else this one.
func (m *machine) farthest() *machine {
	if oneGateway.covers(m.front, m.kind) {
		return m
	}
	return m.machine()
}

func (m *machine) listenUnix(name string) net.Listener {
	l, err := net.Listen("unix", filepath.Join(m.dir, name))
	must(m, err)
	return l
}
