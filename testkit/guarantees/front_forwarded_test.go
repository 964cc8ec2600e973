package guarantees

import (
	"errors"
	"fmt"
)

// forwardedServer is a target whose initiators send all commands through a relay: a further gateway, which starts and
// stops with the machine's. The relay is drained, so that the unit does not follow the IO.
type forwardedServer struct {
	owner, relay *targetServer
}

func forwarded(direct *frontEnd) *frontEnd {
	return &frontEnd{"forwarded " + direct.name, direct.kind, func(m *machine) server {
		const firstGroup = 8 // above those of a cell's machines
		m.relay = &machine{cell: m.cell, name: fmt.Sprintf("relay %d.%d", m.number, m.portalGroup), portalGroup: firstGroup + m.portalGroup}
		m.relay.server = direct.install(m.relay)
		s := &forwardedServer{direct.install(m).(*targetServer), m.relay.server.(*targetServer)}
		s.owner.shared, s.relay.shared, s.relay.relayOf = true, true, s.owner
		return s
	}}
}

func (s *forwardedServer) start() {
	s.owner.start()
	s.relay.m.start()
}

func (s *forwardedServer) stop(handOver bool) {
	s.owner.endSessions()
	s.relay.m.stop()
	s.owner.stop(handOver)
}

func (s *forwardedServer) attach(access) client {
	c := &forwardedClient{idle: s.owner.admit()}
	c.busy = &initiator{server: s.relay, target: c.idle.target, host: c.idle.host}
	c.resume(false)
	return c
}

// forwardedClient is a host with two paths, of which it uses only the one that is not optimized.
type forwardedClient struct{ idle, busy *initiator }

// resume logs in at the relay when the machine has had its chance to open the volume. Its probes read a block that no
// check uses.
func (c *forwardedClient) resume(bool) {
	m := c.idle.server.m
	probe := func(path blockIO) error { return path.read(block(""), m.kind.size-blockSize) }
	c.idle.resume(false)
	err := probe(c.idle)
	c.busy.resume(false)
	if !errors.Is(err, errRefused) {
		must(m, err)
		must(m, probe(c))
	}
}

func (c *forwardedClient) name() string { return c.idle.host }

// leave logs out on the forwarded path last, so that the relay must tell the owner.
func (c *forwardedClient) leave() {
	c.idle.leave()
	c.idle.close()
	c.busy.leave()
}

func (c *forwardedClient) close() {
	c.busy.close()
	c.idle.close()
}

func (c *forwardedClient) read(p []byte, off int64) error  { return c.forward(c.busy.read, p, off) }
func (c *forwardedClient) write(p []byte, off int64) error { return c.forward(c.busy.write, p, off) }

// forward returns the result of a command that the relay has forwarded. Even a drained gateway opens a free volume
// that a host waits for, if no other one does. It must then pass the unit on, and the command is sent once more. If
// that move is slow, the path is in standby meanwhile, and the client waits as a real initiator does.
func (c *forwardedClient) forward(command func([]byte, int64) error, p []byte, off int64) (result error) {
	cell := c.busy.server.m.cell
	eventually(cell, func() error {
		result = command(p, off)
		switch {
		case result == nil:
			return c.checkRelayOwnsNothing()
		case errors.Is(result, errStandby) && cell.neighbours.haveAUnit(cell):
			return result
		}
		return nil
	})
	return result
}

func (c *forwardedClient) checkRelayOwnsNothing() error {
	relay := c.busy.server
	if owned, err := relay.mesh.Drain(relay.m.ctx, "", nil); err != nil || len(owned) > 0 {
		return fmt.Errorf("the command was not forwarded: the relay owns %v, with error %v", owned, err)
	}
	return nil
}
