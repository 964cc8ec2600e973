package guarantees

import (
	"errors"
	"fmt"
	"net"

	"github.com/opencurve/curve-nbd/nbd"
	nbdclient "github.com/opencurve/curve-nbd/nbd/client"
)

// nbdServer serves NBD on a unix socket, whose connections can be handed over, and to the clients of another machine.
type nbdServer struct {
	m        *machine
	server   *nbd.Server
	listener net.Listener
	far      farListener
	handed   []nbd.Handed
}

func (s *nbdServer) start() {
	s.server = nbd.NewServer(s.m.gateway, nbd.Options{Logger: s.m.logger()})
	s.listener = s.server.Resume(s.m.listenUnix("nbd"), s.handed)
	for _, h := range s.handed {
		h.Socket.Close()
	}
	s.handed = nil
	s.far = farListener{listenTCP(s.m), net.IPv4(192, 0, 2, byte(s.m.portalGroup))}
	go s.server.Serve(s.listener)
	go s.server.Serve(s.far)
}

func (s *nbdServer) stop(handOver bool) {
	if handOver {
		var err error
		s.handed, err = s.server.HandOver(s.m.ctx, func(net.Addr) bool { return true })
		must(s.m, err)
	}
	must(s.m, s.server.Shutdown(s.m.ctx))
	s.listener.Close() // Serve may not have begun yet
	s.far.Close()
}

// farListener makes its clients look like those of another machine, which has an address for documentation.
type farListener struct {
	net.Listener
	from net.IP
}

type farConn struct {
	*net.TCPConn
	from net.IP
}

func (l farListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &farConn{conn.(*net.TCPConn), l.from}, nil
}

func (c farConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: c.from, Port: 1} }

// attach ignores most of the access, since an NBD client cannot say that it will only read.
func (s *nbdServer) attach(a access) client {
	c := &nbdClient{server: s, isRemote: a == distant}
	c.connect()
	must(s.m, c.refusal)
	return c
}

type nbdClient struct {
	server   *nbdServer
	isRemote bool
	// conn is nil if the handshake has ended with refusal.
	conn    *nbdclient.Conn
	refusal error
}

func (c *nbdClient) connect() {
	m, at := c.server.m, c.server.listener.Addr()
	if c.isRemote {
		at = c.server.far.Addr()
	}
	conn, err := nbdclient.Open(m.ctx, nbdclient.Target{Network: at.Network(), Address: at.String(), Export: m.volume}, nbdclient.Options{})
	c.conn, c.refusal = conn, nil
	if _, answered := errors.AsType[*nbdclient.OptionError](err); answered {
		c.refusal = fmt.Errorf("%w: %w", errRefused, err)
	} else {
		must(m, err)
	}
}

func (c *nbdClient) resume(handedOver bool) {
	if !handedOver || c.isRemote {
		c.close()
		c.connect()
	}
}

func (c *nbdClient) name() string { return c.server.far.from.String() }

func (c *nbdClient) leave() {
	if c.conn != nil {
		must(c.server.m, c.conn.Disconnect(c.server.m.ctx))
	}
}

func (c *nbdClient) close() {
	if c.conn != nil {
		c.conn.Abort()
	}
}

func (c *nbdClient) read(p []byte, off int64) error {
	if c.conn == nil {
		return c.refusal
	}
	return nbdAnswer(c.conn.Read(c.server.m.ctx, p, uint64(off), 0))
}

func (c *nbdClient) write(p []byte, off int64) error {
	if c.conn == nil {
		return c.refusal
	}
	return nbdAnswer(c.conn.Write(c.server.m.ctx, p, uint64(off), 0))
}

func nbdAnswer(err error) error {
	if _, answered := errors.AsType[*nbdclient.Error](err); answered {
		return fmt.Errorf("%w: %w", errRefused, err)
	}
	return err
}
