package guarantees

import (
	"errors"
	"fmt"
	"net"

	"github.com/opencurve/curve-nbd/nbd"
	nbdclient "github.com/opencurve/curve-nbd/nbd/client"
)

// nbdServer serves NBD on a unix socket, whose connections can be handed over.
type nbdServer struct {
	m        *machine
	server   *nbd.Server
	listener net.Listener
	handed   []nbd.Handed
}

func (s *nbdServer) start() {
	s.server = nbd.NewServer(s.m.gateway, nbd.Options{Logger: s.m.logger()})
	s.listener = s.server.Resume(s.m.listenUnix("nbd"), s.handed)
	for _, h := range s.handed {
		h.Socket.Close()
	}
	s.handed = nil
	go s.server.Serve(s.listener)
}

func (s *nbdServer) stop(handOver bool) {
	if handOver {
		var err error
		s.handed, err = s.server.HandOver(s.m.ctx, func(net.Addr) bool { return true })
		must(s.m, err)
	}
	must(s.m, s.server.Shutdown(s.m.ctx))
	s.listener.Close() // Serve may not have begun yet
}

// attach ignores the access, since an NBD client cannot say that it will only read.
func (s *nbdServer) attach(access) client {
	c := &nbdClient{server: s}
	c.connect()
	return c
}

type nbdClient struct {
	server *nbdServer
	conn   *nbdclient.Conn
}

func (c *nbdClient) connect() {
	m := c.server.m
	conn, err := nbdclient.Open(m.ctx, nbdclient.Target{Network: "unix", Address: c.server.listener.Addr().String(), Export: m.volume}, nbdclient.Options{})
	must(m, err)
	c.conn = conn
}

func (c *nbdClient) resume(handedOver bool) {
	if !handedOver {
		c.close()
		c.connect()
	}
}

func (c *nbdClient) close() { c.conn.Close() }

func (c *nbdClient) read(p []byte, off int64) error {
	return nbdAnswer(c.conn.Read(c.server.m.ctx, p, uint64(off), 0))
}

func (c *nbdClient) write(p []byte, off int64) error {
	return nbdAnswer(c.conn.Write(c.server.m.ctx, p, uint64(off), 0))
}

func nbdAnswer(err error) error {
	if _, answered := errors.AsType[*nbdclient.Error](err); answered {
		return fmt.Errorf("%w: %w", errRefused, err)
	}
	return err
}
