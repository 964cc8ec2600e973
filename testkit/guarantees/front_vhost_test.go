package guarantees

import (
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/vhost"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// vhostServer has one socket for each access that guests have asked for.
type vhostServer struct {
	m        *machine
	server   *vhost.Server
	accesses []access
	handed   []vhost.Handed
}

func (s *vhostServer) start() {
	s.server = vhost.NewServer(s.m.gateway, vhost.Options{Logger: s.m.logger()})
	if len(s.handed) > 0 && len(s.accesses) > 1 {
		s.m.Fatal("a handover needs a volume with one socket")
	}
	for _, a := range s.accesses {
		socket := s.serve(a)
		for _, h := range s.handed {
			must(s.m, socket.Resume(h))
			h.Close()
		}
	}
	s.handed = nil
}

func socketName(a access) string { return fmt.Sprint("vhost", a) }

func (s *vhostServer) serve(a access) *vhost.Socket {
	return s.server.Serve(s.m.listenUnix(socketName(a)), vhost.Disk{Volume: s.m.volume, ReadOnly: a == readOnly, Shared: a == sharing})
}

func (s *vhostServer) stop(handOver bool) {
	var err error
	if handOver {
		s.handed, err = s.server.HandOver(s.m.ctx)
	} else {
		err = s.server.Shutdown(s.m.ctx)
	}
	must(s.m, err)
}

// attach starts the guest at once. Only the destination of a migration starts with its first request.
func (s *vhostServer) attach(a access) client {
	if !slices.Contains(s.accesses, a) {
		s.accesses = append(s.accesses, a)
		s.serve(a)
	}
	vm, err := vhosttest.NewGuest(vhosttest.Options{Data: 16 * blockSize})
	must(s.m, err)
	g := &guest{m: s.m, vm: vm, socket: filepath.Join(s.m.dir, socketName(a))}
	must(s.m, vm.Dial(g.socket))
	must(s.m, errorOf(vm.Config()))
	if a != migrating {
		g.run()
	}
	return g
}

type guest struct {
	m       *machine
	vm      *vhosttest.Guest
	socket  string
	running bool
	closing sync.Once
}

func (g *guest) run() {
	if !g.running {
		must(g.m, g.vm.Start())
		g.running = true
	}
}

func (g *guest) pause() {
	must(g.m, g.vm.Stop())
	g.running = false
}

func (g *guest) resume(handedOver bool) {
	if !handedOver {
		g.vm.Disconnect()
		must(g.m, g.vm.Connect(g.socket))
	}
}

func (g *guest) close() { g.closing.Do(g.vm.Close) }

// These are the types of requests in section 5.2.6 of Virtio 1.2.
const virtioRead, virtioWrite = 0, 1

func (g *guest) read(p []byte, off int64) error  { return g.do(virtioRead, p, off) }
func (g *guest) write(p []byte, off int64) error { return g.do(virtioWrite, p, off) }

func (g *guest) do(kind uint32, p []byte, off int64) error {
	g.run()
	memory := g.vm.Memory[g.vm.DataAt:]
	copy(memory, p)
	answer, err := g.vm.Queues[0].Do(vhosttest.Request{Type: kind, Sector: uint64(off / 512), Data: of(vhosttest.Span{Address: g.vm.DataAt, Len: len(p)})})
	if err == nil && answer.Status != 0 {
		return fmt.Errorf("%w with status %d", errRefused, answer.Status)
	}
	copy(p, memory)
	return err
}
