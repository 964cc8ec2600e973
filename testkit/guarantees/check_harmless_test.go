package guarantees

import (
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend/attach"
)

// These checks show that a client goes on unless another writer has outdated it.

func ownRestartsAreHarmless(c *cell) {
	m, cl := c.writer()
	for _, leave := range of(m.crash, m.handOver, m.stop) {
		leave()
		m.start()
		c.want(cl, "mine")
	}
	c.wantWorking(cl, "mine")
}

func lookIsHarmless(c *cell) {
	whileStopped := c.planStop()
	m, cl := c.writer()
	whileStopped(m, func(other *machine) {
		h, err := other.gateway.Attach(c.ctx, attach.Request{Volume: c.volume, Policy: attach.Roaming, Kind: attach.Library})
		must(c, err)
		defer h.Release()
		other.wantStored("mine")
	})
	c.wantWorking(cl, "mine")
}

func flattenIsHarmless(c *cell) {
	whileStopped := c.planStop()
	m := c.machine()
	m.useClone()
	cl := m.attach(plain)
	c.write(cl, "mine")
	whileStopped(m, (*machine).flatten)
	c.wantWorking(cl, "mine")
}

func moveIsHarmless(c *cell) {
	whileStopped := c.planStop()
	m, cl := c.writer()
	whileStopped(m, (*machine).move)
	c.wantWorking(cl, "mine")
}

func unwrittenStandsBy(c *cell) {
	cl := c.machine().attach(migrating)
	c.want(cl, "")
	for _, word := range of("first", "second") {
		c.intrude(word).leave()
		eventually(c, func() error { // an initiator waits for its path to become active
			err := cl.read(block(""), 0)
			if !errors.Is(err, errStandby) {
				must(c, err)
			}
			return err
		})
		c.want(cl, word)
	}
	c.wantWorking(cl, "second")
}

func migratesOften(c *cell) { migrate(c, c.machine(), c.machine()) }

func migratesWithinHost(c *cell) {
	m := c.machine()
	migrate(c, m, m)
}

// migrate moves a disk back and forth. In some rounds, the source writes after the destination has attached.
func migrate(c *cell, from, to *machine) {
	source, word := from.attach(migrating), "start"
	c.write(source, word)
	for round, writes := range of(false, true, false, false, true, true) {
		destination := to.attach(migrating)
		if writes {
			word = fmt.Sprint("round ", round)
			c.write(source, word)
		}
		if p, tells := source.(pauser); tells {
			p.pause()
		}
		c.want(destination, word)
		from.detach(source)
		source, from, to = destination, to, from
	}
	c.wantWorking(source, word)
}
