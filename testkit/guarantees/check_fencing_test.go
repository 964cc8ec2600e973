package guarantees

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend"
)

// These checks show that a client is kept from writing where it would destroy another's data.

func secondGatewayIsRefused(c *cell) {
	_, cl := c.writer()
	if _, err := c.openRival(false); !errors.Is(err, backend.ErrBusy) {
		c.Fatalf("a second open has error %v, want %v", err, backend.ErrBusy)
	}
	c.wantWorking(cl, "mine")
}

func takeoverFences(c *cell) {
	_, cl := c.writer()
	r := c.intrude("theirs")
	c.wantRefusal("a write", cl.write(block("outdated"), 0))
	c.wantWorking(r, "theirs")
}

// outdatedClient returns a client that is fenced on its first connection, and whose volume is free.
func (c *cell) outdatedClient() (*machine, client) {
	m, cl := c.writer()
	c.intrude("theirs").leave()
	c.wantFenced(cl)
	return m, cl
}

func outdatedWhileConnected(c *cell) {
	m, _ := c.outdatedClient()
	m.wantStored("theirs")
}

func fenceSurvivesReplace(c *cell) {
	m, cl := c.outdatedClient()
	m.handOver()
	wantOutdatedAtStart(m, cl, "theirs")
}

func wantOutdatedAtStart(m *machine, cl client, stored string) {
	m.Helper()
	m.start()
	if m.front != viaNBD || m.kind != onCurveBS { // without shared records, only its first write shows that
		m.wantRefusal("a read before any write", cl.read(block(""), 0))
	}
	m.wantFenced(cl)
	m.wantStored(stored)
}

func outdatedWhileAway(c *cell, leave func(*machine)) (*machine, client) {
	m, cl := c.writer()
	leave(m)
	c.intrude("theirs").leave()
	wantOutdatedAtStart(m, cl, "theirs")
	return m, cl
}

func outdatedDuringReplace(c *cell) { outdatedWhileAway(c, (*machine).handOver) }

func outdatedAfterCrash(c *cell) { outdatedWhileAway(c, (*machine).crash) }

func outdatedAfterRestart(c *cell) {
	m, cl := outdatedWhileAway(c, (*machine).stop)
	m.stop()
	wantOutdatedAtStart(m, cl, "theirs")
}

func secondGuestIsRefused(c *cell) {
	m, first := c.writer()
	second := m.attach(plain)
	c.wantFenced(second)
	c.wantWorking(first, "mine")
	m.detach(first)
	c.wantFenced(second)
}
