package guarantees

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/iscsi/registry"
)

// targetServer is what iSCSI and NVMe/TCP have in common: a registry, and a portal that hands nothing over.
type targetServer struct {
	m *machine
	// prefix begins the names of targets and initiators.
	prefix    string
	newPortal func(s *targetServer, records backend.RecordStore, cluster string) portal
	login     func(address, target, initiator string) (session, error)
	// shared says that the gateway has an MDS group in common with the others.
	shared bool
	// relayOf is the server whose targets this one serves too, without owning their units.
	relayOf *targetServer

	mesh       *multipath.Mesh
	leaveMesh  func()
	targets    *registry.Registry
	portal     portal
	address    string
	initiators int
}

type portal interface {
	Serve(net.Listener) error
	Shutdown(context.Context) error
}

// session is an initiator's login to a target with one unit, whose blocks have 512 bytes.
type session interface {
	blockIO
	logout()
	close()
}

// errStandby is the refusal of a path that leads to no gateway which serves the unit.
var errStandby = fmt.Errorf("%w: the path is in standby", errRefused)

func (s *targetServer) start() {
	m := s.m
	id, err := m.link.meta.ClusterID(m.ctx)
	must(m, err)
	var records backend.RecordStore = m.link.meta
	if s.shared {
		records = m.neighbours.records
		s.mesh, s.leaveMesh = m.neighbours.join(m, id)
	}
	if s.relayOf != nil {
		s.targets = s.relayOf.targets
		must(m, errorOf(s.mesh.Drain(m.ctx, "", new(true))))
	} else {
		s.targets = registry.New(m.link.meta, registry.Options{Logger: quiet})
		must(m, s.targets.Refresh(m.ctx))
	}
	l := listenTCP(m)
	s.portal, s.address = s.newPortal(s, records, id), l.Addr().String()
	go s.portal.Serve(l)
}

// stop first ends the sessions, as initiators do when a target asks them to.
func (s *targetServer) stop(bool) {
	s.endSessions()
	must(s.m, s.portal.Shutdown(s.m.ctx))
	if s.shared {
		s.leaveMesh()
	}
	if s.relayOf == nil {
		must(s.m, s.targets.Close())
	}
}

func (s *targetServer) endSessions() {
	for _, c := range s.m.clients {
		c.close()
	}
}

// attach ignores the access, since a unit holds its volume in the same way for all.
func (s *targetServer) attach(access) client {
	c := s.admit()
	c.resume(false)
	return c
}

// admit returns a new initiator that may log in.
func (s *targetServer) admit() *initiator {
	m := s.m
	s.initiators++
	c := &initiator{server: s, target: s.target(), host: fmt.Sprintf("%shost-%d-%d", s.prefix, m.portalGroup, s.initiators)}
	s.allow(c.host)
	return c
}

func (s *targetServer) target() string { return s.prefix + s.m.volume }

// allow lets a host in, and first makes the target unless it is there.
func (s *targetServer) allow(host string) {
	m := s.m
	if _, err := s.targets.Create(m.ctx, s.target(), ""); !errors.Is(err, backend.ErrExists) {
		must(m, err)
		must(m, errorOf(s.targets.AddUnit(m.ctx, s.target(), registry.Unit{Number: registry.AnyNumber, Volume: m.volume, LogicalBlock: 512})))
	}
	must(m, errorOf(s.targets.Allow(m.ctx, s.target(), host, nil)))
}

// targetServer returns nil unless the front end is a target.
func (m *machine) targetServer() *targetServer {
	if s, isForwarded := m.server.(*forwardedServer); isForwarded {
		return s.owner
	}
	s, _ := m.server.(*targetServer)
	return s
}

type initiator struct {
	session
	server       *targetServer
	target, host string
}

func (c *initiator) name() string { return c.host }

func (c *initiator) leave() { c.logout() }

func (c *initiator) resume(bool) {
	c.server.m.neighbours.awaitLinks(c.server.m.cell)
	s, err := c.server.login(c.server.address, c.target, c.host)
	must(c.server.m, err)
	c.session = s
}

func dialPortal(address string) (net.Conn, error) {
	conn, err := net.Dial("tcp", address)
	if err == nil {
		err = conn.SetDeadline(time.Now().Add(5 * testTimeout))
	}
	return conn, err
}
