package guarantees

import (
	"crypto/rand"
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/pairing"
	nbdclient "github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/mirror"
)

// These checks show what clients get of a volume whose mirror changes its role. The other site never answers.

func (m *machine) mirrors() *mirror.Service {
	return mirror.New(mirror.Options{Gateway: m.gateway, Meta: m.link.meta, Name: m.name, Now: time.Now, Log: m.logger()})
}

func (m *machine) demote(force bool) error {
	r := pairing.Record{Format: pairing.Format, ID: rand.Text(), State: pairing.Primary, Every: time.Hour, Members: []pairing.Member{{Volume: m.info().ID, Name: m.volume}}}
	must(m, errorOf(m.link.meta.(pairing.Store).PutMirror(m.ctx, pairing.Update{Record: r})))
	return errorOf(m.mirrors().Demote(m.ctx, m.volume, force))
}

// midRound returns a machine whose volume is a secondary that shows "original", and has got a part of the next round.
func midRound(c *cell) *machine {
	m := c.machine()
	m.fill("original")
	must(c, m.demote(true))
	m.receivePart()
	return m
}

func (m *machine) receivePart() {
	h, err := m.gateway.Attach(m.ctx, attach.Request{Volume: m.volume, Policy: attach.Policy{EndsOnTakeover: true}, Kind: attach.Task, Rollback: true, Refusal: backend.ErrBusy})
	must(m, err)
	defer h.Release()
	must(m, h.Write(m.ctx, block("half"), 0))
}

func secondaryShowsARound(c *cell) {
	cl := midRound(c).attach(plain)
	c.want(cl, "original")
	c.wantRefusal("a write", cl.write(block("mine"), 0))
	if n, isNBD := cl.(*nbdClient); isNBD && n.conn.Export().Flags.Has(nbdclient.CanMultiConn) {
		c.Fatal("the client may use further connections, which would get the next round")
	}
}

func clientKeepsThePrimary(c *cell) {
	m, cl := c.writer()
	if err := m.demote(m.gateway.Traits().Bookmarks == nil); !errors.Is(err, backend.ErrBusy) {
		c.Fatalf("the demotion ends with %v", err)
	}
	c.wantWorking(cl, "mine")
}

func promotedWorks(c *cell) {
	m := midRound(c)
	must(c, errorOf(m.mirrors().Promote(c.ctx, c.volume, true)))
	c.wantWorking(m.attach(plain), "original")
}

func demotionOutdates(c *cell) {
	whileStopped := c.planStop()
	m, cl := c.writer()
	whileStopped(m, func(other *machine) {
		must(c, other.demote(true))
		other.receivePart()
		must(c, errorOf(other.mirrors().Promote(c.ctx, c.volume, true)))
	})
	c.wantFenced(cl)
}
