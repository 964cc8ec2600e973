//go:build !quick

package e2e

import (
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/audit"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestTakeOver, tier.Faults)

// TestTakeOver has two gateways take a volume from each other again and again, under load
// of both. From the new owner's first answer on nothing that the former one writes may be
// seen, and whatever it is asked must fail.
func TestTakeOver(t *testing.T) {
	parallelInShortForm(t)
	f := startFleet(t, fleetOptions{copysets: 6, defaultLease: true})
	for _, by := range []taking{byConnecting, byWriting} {
		t.Run("by "+string(by), func(t *testing.T) {
			c := f.at(t).newContest(by)
			for range scaled(1, 2) {
				for _, way := range takeOvers {
					if !t.Run(way.name, func(t *testing.T) { c.play(t, way.play) }) {
						return
					}
				}
			}
		})
	}
}

var takeOvers = []struct {
	name string
	play func(c *contest)
}{
	{"the new owner is idle", func(c *contest) {
		c.takeOver()
		c.formerFails()
	}},
	{"the new owner goes on", func(c *contest) {
		c.takeOver()
		c.owner.work()
		c.formerFails()
	}},
	{"the former owner has lost the MDS", func(c *contest) {
		c.owner.loseMDS()
		c.takeOver()
		c.formerFails()
		c.f.net.Heal()
	}},
	{"the former owner stood still", func(c *contest) {
		c.owner.standStill()
		c.takeOver()
		c.former.signal(syscall.SIGCONT)
		c.formerFails()
	}},
	{"writes of the former owner arrive late", func(c *contest) {
		c.lateWrites()
		c.formerFails()
	}},
}

var _ = tier.Add(TestTakeOverNeedsTheFence, tier.Faults)

// TestTakeOverNeedsTheFence: where chunkservers refuse nobody, the same instruments must
// see the harm.
func TestTakeOverNeedsTheFence(t *testing.T) {
	parallelInShortForm(t)
	c := startFleet(t, fleetOptions{copysets: 6, defaultLease: true, flags: []string{"--unfenced"}}).newContest(byConnecting)
	for range lateTries {
		c.owner.work()
		c.lateWrites()
		c.former.end()
		if c.history.Check(testTimeout, "").Answer == audit.Violated {
			return
		}
	}
	t.Errorf("no harm seen in %d tries", lateTries)
}
