package guarantees

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
)

// These checks show that a volume is in use for exactly as long as a client needs it.

// wantGuarded checks that all commands which would take the volume from a client are refused, with the given words.
func (m *machine) wantGuarded(snapshot string, words ...string) {
	m.Helper()
	refused := func(command string, err error) {
		m.Helper()
		if !errors.Is(err, backend.ErrBusy) {
			m.Fatalf("%s has error %v, want %v", command, err, backend.ErrBusy)
		}
		for _, word := range words {
			if !strings.Contains(err.Error(), word) {
				m.Fatalf("the refusal of %s does not name %q: %v", command, word, err)
			}
		}
	}
	if snapshot != "" { // the snapshot itself may be a reason to refuse the other commands
		refused("rollback", m.rollBack(snapshot))
		return
	}
	refused("rename", errorOf(m.gateway.RenameVolume(m.ctx, m.volume, m.volume+"-renamed")))
	refused("remove", errorOf(m.gateway.RemoveVolume(m.ctx, m.volume, false)))
	refused("purge", m.purge())
}

// withAndWithoutSnapshot calls check with "", and then with the name of a snapshot. The volume has "original" each
// time, and check must leave it free.
func (m *machine) withAndWithoutSnapshot(check func(snapshot string)) {
	m.fill("original")
	check("")
	check(m.snapshot())
}

func (m *machine) awaitListed(at *machine, want bool) (listed *attach.Client) {
	m.Helper()
	eventually(m, func() error {
		listed, _ = m.lists(at)
		if (listed != nil) != want {
			return fmt.Errorf("the client that is listed at %s is %v", at.name, listed)
		}
		return nil
	})
	return listed
}

// awaitFree returns when the gateway of a client that has left has noticed it, and has closed the volume.
func (m *machine) awaitFree(at *machine) {
	if at.relay != nil {
		at.relay.awaitListed(at.relay, false)
		m.awaitListed(at.relay, false)
	}
	m.awaitListed(at, false)
	eventually(m, func() error {
		if owner := m.info().Owner; owner != "" {
			return fmt.Errorf("%s still has the volume", owner)
		}
		return nil
	})
}

// wantCounted checks that a client guards its volume at once. The name of one that has the lease may arrive later.
func (m *machine) wantCounted(at *machine, snapshot string) {
	m.Helper()
	m.wantGuarded(snapshot)
	if at.relay != nil {
		at.relay.awaitListed(at.relay, true)
		if !unseenElsewhere.covers(m.front, m.kind) {
			m.awaitListed(at.relay, true)
		}
	}
	listed := m.awaitListed(at, true)
	words := of(cmp.Or(listed.Name, string(listed.Kind)))
	if at != m {
		words = append(words, at.name)
	}
	m.wantGuarded(snapshot, words...)
}

func countsHere(c *cell) {
	m := c.machine()
	counts(c, m, m)
}

func countsElsewhere(c *cell) { counts(c, c.machine(), c.machine()) }

func counts(c *cell, m, operator *machine) {
	m.withAndWithoutSnapshot(func(snapshot string) {
		for _, a := range of(readOnly, plain) {
			cl := m.attach(a)
			c.want(cl, "original")
			operator.wantCounted(m, snapshot)
			if a != readOnly {
				c.write(cl, "original")
				operator.wantCounted(m, snapshot)
				c.wantWorking(cl, "original")
			}
			m.detach(cl)
			operator.awaitFree(m)
		}
	})
}

func standbyCounts(c *cell) {
	m, operator, a := c.machine(), c.machine(), migrating
	if libraryWrites.covers(c.front, c.kind) {
		a = readOnly
	}
	m.withAndWithoutSnapshot(func(snapshot string) {
		owner := c.intrude("theirs")
		cl := m.attach(a)
		refusesIO := standbyPath.covers(c.front, c.kind)
		if refusesIO { // the login does not wait for the MDS to hear of the path
			operator.awaitListed(m, true)
		}
		owner.leave()
		operator.wantCounted(m, snapshot)
		if !refusesIO {
			c.want(cl, "theirs")
		}
		m.detach(cl)
		operator.awaitFree(m)
	})
}

func writerGuardsElsewhere(c *cell) {
	m, operator := c.machine(), c.machine()
	m.withAndWithoutSnapshot(func(snapshot string) {
		cl := m.attach(plain)
		c.write(cl, "mine")
		operator.wantGuarded(snapshot)
		c.wantWorking(cl, "mine")
		m.detach(cl)
		operator.awaitFree(m)
	})
}

func blindnessIsAdmitted(c *cell) {
	m := c.machine()
	c.want(m.attach(readOnly), "")
	operator := m.farthest()
	_, everywhere := operator.lists(m)
	if everywhere == unseenElsewhere.covers(c.front, c.kind) {
		c.Fatalf("that the list is complete is given as %v", everywhere)
	} else if everywhere {
		operator.awaitListed(m, true)
	}
}

func unusedHoldsNothing(c *cell) {
	m, cl := c.writer()
	m.detach(cl)
	eventually(c, m.farthest().purge)
}

func outdatedHoldsNothing(c *cell) {
	m, cl := c.outdatedClient()
	eventually(c, m.farthest().purge)
	c.wantFenced(cl)
}
