package guarantees

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/paths"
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

	mesh       *paths.Mesh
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
	c := &initiator{server: s, target: s.prefix + m.volume, name: fmt.Sprintf("%shost-%d-%d", s.prefix, m.portalGroup, s.initiators)}
	if _, err := s.targets.Create(m.ctx, c.target, ""); !errors.Is(err, backend.ErrExists) {
		must(m, err)
		must(m, errorOf(s.targets.AddUnit(m.ctx, c.target, registry.Unit{Number: registry.AnyNumber, Volume: m.volume, LogicalBlock: 512})))
	}
	must(m, errorOf(s.targets.Allow(m.ctx, c.target, c.name, nil)))
	return c
}

type initiator struct {
	session
	server       *targetServer
	target, name string
}

func (c *initiator) resume(bool) {
	c.server.m.neighbours.awaitLinks(c.server.m.cell)
	s, err := c.server.login(c.server.address, c.target, c.name)
	must(c.server.m, err)
	c.session = s
}

func dialPortal(address string) (net.Conn, error) {
	conn, err := net.Dial("tcp", address)
	if err == nil {
		err = conn.SetDeadline(time.Now().Add(5 * patience))
	}
	return conn, err
}
