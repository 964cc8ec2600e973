package guarantees

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi/registry"
)

// targetServer is what iSCSI and NVMe/TCP have in common: a registry, and a portal that hands nothing over.
type targetServer struct {
	m *machine
	// prefix begins the names of targets and initiators.
	prefix    string
	newPortal func(targets *registry.Registry, cluster string) portal
	login     func(address, target, initiator string) (session, error)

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

// errStandby is the refusal of a path whose gateway does not have the volume.
var errStandby = fmt.Errorf("%w: the path is in standby", errRefused)

func (s *targetServer) start() {
	m := s.m
	s.targets = registry.New(m.link.meta, registry.Options{Logger: quiet})
	must(m, s.targets.Refresh(m.ctx))
	id, err := m.link.meta.ClusterID(m.ctx)
	must(m, err)
	l := listenTCP(m)
	s.portal, s.address = s.newPortal(s.targets, id), l.Addr().String()
	go s.portal.Serve(l)
}

// stop first ends the sessions, as initiators do when a target asks them to.
func (s *targetServer) stop(bool) {
	for _, c := range s.m.clients {
		c.close()
	}
	must(s.m, errors.Join(s.portal.Shutdown(s.m.ctx), s.targets.Close()))
}

// attach ignores the access, since a unit holds its volume in the same way for all.
func (s *targetServer) attach(access) client {
	m := s.m
	s.initiators++
	c := &initiator{server: s, target: s.prefix + m.volume, name: fmt.Sprintf("%shost-%d-%d", s.prefix, m.portalGroup, s.initiators)}
	if _, err := s.targets.Create(m.ctx, c.target, ""); !errors.Is(err, backend.ErrExists) {
		must(m, err)
		must(m, errorOf(s.targets.AddUnit(m.ctx, c.target, registry.Unit{Number: registry.AnyNumber, Volume: m.volume, LogicalBlock: 512})))
	}
	must(m, errorOf(s.targets.Allow(m.ctx, c.target, c.name, nil)))
	c.resume(false)
	return c
}

type initiator struct {
	session
	server       *targetServer
	target, name string
}

func (c *initiator) resume(bool) {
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
