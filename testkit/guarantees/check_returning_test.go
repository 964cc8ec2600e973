package guarantees

import (
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/testkit"
)

// These checks show which clients get their volume when they connect anew. NBD clients come from another machine.

func (c *cell) remoteWriter() (*machine, client) {
	c.Helper()
	m := c.machine()
	cl := m.attach(distant)
	c.write(cl, "mine")
	return m, cl
}

// startAnew returns a client without a cache, on the host of one that has ended.
func (m *machine) startAnew(ended client) client {
	m.Helper()
	if _, isNamed := ended.(named); !isNamed {
		return m.attach(distant)
	}
	ended.resume(false)
	m.clients = append(m.clients, ended)
	return ended
}

// lose ends a client without a goodbye, and returns when the gateway has noticed that.
func (m *machine) lose(cl client) {
	m.drop(cl)
	m.awaitFree(m)
}

func hostReboots(c *cell) {
	m, cl := c.remoteWriter()
	m.drop(cl)
	m.crash()
	m.start()
	c.wantWorking(m.startAnew(cl), "mine")
}

func stoppedGuestIsRolledBack(c *cell) {
	m := c.machine()
	snapshot := m.snapshot()
	cl := m.attach(distant)
	c.write(cl, "mine")
	m.detach(cl)
	cl = m.startAnew(cl)
	c.wantWorking(cl, "mine")
	m.detach(cl)
	m.awaitFree(m)
	must(c, m.rollBack(snapshot))
	c.wantWorking(m.startAnew(cl), "original")
}

func guestMigratesThereAndBack(c *cell) {
	here, there := c.machine(), c.machine()
	source := here.attach(distant)
	c.write(source, "here")
	destination := there.attach(distant)
	if _, isUnit := source.(*forwardedClient); !isUnit {
		c.write(destination, "there")
	}
	here.detach(source)
	c.write(destination, "there")
	back := here.startAnew(source)
	there.detach(destination)
	c.wantWorking(back, "there")
}

func outdatedAtItsOwnGateway(c *cell) {
	m, cl := c.remoteWriter()
	m.lose(cl)
	if c.front == viaNBD { // another program of its machine says goodbye, as nbdinfo does
		m.detach(m.attach(distant))
	}
	m.fill("theirs")
	for range 2 { // a client that was refused cannot clear its name by a goodbye
		c.wantFenced(m.startAnew(cl))
		m.detach(cl)
	}
	m.wantStored("theirs")
	c.wantWorking(m.admitAsHealthSays(cl), "theirs")
}

func nextVolumeIsNotReached(c *cell) {
	m, cl := c.remoteWriter()
	m.lose(cl)
	s := m.targetServer()
	if s != nil {
		must(c, s.targets.Remove(c.ctx, s.target(), true))
	}
	must(c, m.purge())
	must(c, errorOf(m.gateway.CreateVolume(c.ctx, backend.VolumeSpec{Name: c.volume, Size: c.kind.size, Geometry: c.kind.geometry})))
	if s != nil {
		s.allow(cl.(named).name())
	}
	c.wantFenced(m.startAnew(cl))
	m.detach(cl)
	m.wantStored("")
	c.wantWorking(m.admitAsHealthSays(cl), "")
}

func nextUnitOfANumberIsNotReached(c *cell) {
	m, cl := c.remoteWriter()
	m.lose(cl)
	s, next := m.targetServer(), c.volume+"-next"
	must(c, s.targets.Remove(c.ctx, s.target(), true))
	must(c, errorOf(m.gateway.CreateVolume(c.ctx, backend.VolumeSpec{Name: next, Size: c.kind.size, Geometry: c.kind.geometry})))
	must(c, errorOf(s.targets.Create(c.ctx, s.target(), "")))
	must(c, errorOf(s.targets.AddUnit(c.ctx, s.target(), registry.Unit{Number: registry.AnyNumber, Volume: next, LogicalBlock: 512})))
	s.allow(cl.(named).name())
	c.wantFenced(m.startAnew(cl))
}

// admitAsHealthSays runs the command that the gateway's problem names, and starts the client anew.
func (m *machine) admitAsHealthSays(cl client) client {
	m.Helper()
	name := cl.(named).name()
	at := m
	if m.relay != nil && len(m.problems()) == 0 {
		at = m.relay
	}
	found := testkit.ExpectProblem(m, at.problems(), problem.ClientOutdated, m.volume)
	if !strings.Contains(found.Do, "volume admit "+m.volume+" --client "+name) {
		m.Fatalf("the problem does not name the command: %+v", found)
	}
	var units []string
	if s := m.targetServer(); s != nil {
		units = s.targets.UnitsOf(m.info().ID)
	}
	must(m, errorOf(at.gateway.Admit(m.ctx, m.volume, name, units)))
	if len(at.problems()) > 0 {
		m.Fatal("the problem has stayed")
	}
	return m.startAnew(cl)
}

// problems returns those of outdated clients.
func (m *machine) problems() (all []problem.Problem) {
	for _, t := range m.gateway.Troubles() {
		if t.Problem.Kind == problem.ClientOutdated {
			all = append(all, t.Problem)
		}
	}
	return all
}

func hostsShareAUnit(c *cell) {
	m, first := c.remoteWriter()
	m.drop(first)
	m.crash()
	m.start()
	second := m.attach(distant)
	c.write(second, "second")
	c.wantWorking(m.startAnew(first), "second")
	c.wantWorking(second, "second")
}
