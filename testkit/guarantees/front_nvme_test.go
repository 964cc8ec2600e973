package guarantees

import (
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	nvmetarget "github.com/opencurve/curve-nbd/nvme/target"
)

func installNVMe(m *machine) server {
	return &targetServer{m: m, shared: m.kind == onCluster, prefix: "nqn.2026-12.io.curve:", login: loginNVMe, newPortal: func(s *targetServer, records backend.RecordStore, cluster string) portal {
		o := nvmetarget.Options{PortalGroup: m.portalGroup, Cluster: cluster, Mesh: s.mesh, Logger: m.logger()}
		if s.shared {
			o.Shared = records
		}
		return nvmetarget.NewServer(m.gateway, s.targets, o)
	}}
}

type nvmeSession struct{ controller *nvmetest.Controller }

func loginNVMe(address, subsystem, host string) (session, error) {
	c, err := nvmetest.Host{Address: address, Subsystem: subsystem, Name: host, Dial: dialPortal}.Attach(1)
	return nvmeSession{c}, err
}

func (s nvmeSession) close() { s.controller.Close() }

// logout tells the target that the host will not reconnect, as `nvme disconnect` does.
func (s nvmeSession) logout() {
	const fabrics, setProperty, configuration, normalShutdown = 0x7f, 0, 0x14, 0x464001
	c := nvmetest.Command{Opcode: fabrics, Namespace: setProperty, Dwords: [6]uint32{0, configuration, normalShutdown}}
	_, _ = s.controller.Queues[0].Do(c) // the session may be closed already
}

func (s nvmeSession) read(p []byte, off int64) error  { return s.do(nvmetest.Read(1, off, p)) }
func (s nvmeSession) write(p []byte, off int64) error { return s.do(nvmetest.Write(1, off, p)) }

// errPath is the status Internal Path Error.
const errPath = nvmetest.Failure(0x300)

// do repeats a command once after a path error, with which the target asks whether the host still wants a write.
func (s nvmeSession) do(c nvmetest.Command) error {
	_, err := s.controller.Queues[1].Do(c)
	if errors.Is(err, errPath) {
		_, err = s.controller.Queues[1].Do(c)
	}
	if errors.Is(err, nvmetest.ErrInaccessible) {
		return errStandby
	} else if _, answered := errors.AsType[nvmetest.Failure](err); answered {
		return fmt.Errorf("%w: %w", errRefused, err)
	}
	return err
}
