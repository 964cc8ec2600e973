package guarantees

import (
	"path/filepath"

	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// deviceServer maps block devices of a scripted kernel.
type deviceServer struct {
	m       *machine
	kernel  scriptedKernel
	server  *nbd.Server
	manager *device.Manager
	handed  []device.Handed
}

func (s *deviceServer) start() {
	m := s.m
	s.server = nbd.NewServer(m.gateway, nbd.Options{Logger: m.logger()})
	o := device.Options{Gateway: m.gateway, Server: s.server, Driver: &s.kernel, System: &s.kernel, StatePath: filepath.Join(m.dir, "devices"), Logger: m.logger()}
	if m.kind == onCluster {
		o.Records = m.link.meta
	}
	s.manager = device.New(o)
	must(m, s.manager.Restore(s.handed))
	s.handed = nil
}

func (s *deviceServer) stop(handOver bool) {
	if handOver {
		s.handed = s.manager.HandOver()
	} else {
		must(s.m, s.manager.Close())
	}
	must(s.m, s.server.Shutdown(s.m.ctx))
}

func (s *deviceServer) attach(a access) client {
	d, err := s.manager.Map(s.m.ctx, device.Spec{
		Volume: s.m.volume, Index: kernel.AnyDevice, ReadOnly: a == readOnly, Movable: a == readOnly,
		Standby: a == migrating, Shared: a == sharing,
	})
	must(s.m, err)
	return &deviceClient{s.kernel.newest(), s, d.Path}
}

type deviceClient struct {
	*blockDevice
	server *deviceServer
	path   string
}

// resume has nothing to do, because the gateway brings the kernel a fresh socket.
func (c *deviceClient) resume(bool) {}

func (c *deviceClient) close() { _, _ = c.server.manager.Unmap(c.server.m.ctx, c.path, false) }
