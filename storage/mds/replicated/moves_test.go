package replicated_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestTwoMembersThatSwapAddressesNeedNoHint(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		for _, o := range g {
			o.stop()
		}
		g[1].address, g[2].address = g[2].address, g[1].address
		if err := errors.Join(g[1].start(), g[2].start()); err != nil {
			t.Fatal(err)
		}
		eventually(t, "they have a leader", func() bool { return g[1].who().GetLeader() != 0 })
	})
}

func TestMembersFindEachOtherAfterAllHaveMoved(t *testing.T) {
	for name, move := range map[string]func(g group){
		"to new addresses": func(g group) {
			for _, o := range g {
				o.address = ""
			}
		},
		"to each other's addresses": func(g group) {
			g[0].address, g[1].address, g[2].address = g[1].address, g[2].address, g[0].address
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				g := startGroup(t, 3)
				g[0].stop() // the only one that the others know lacks a change, so it cannot lead
				if err := put(t.Context(), g.leader().store(), "xkey", "value"); err != nil {
					t.Fatal(err)
				}
				restart := func(join ...string) {
					for _, o := range g {
						if err := o.start(join...); err != nil {
							t.Fatal(err)
						}
						if join != nil {
							join = []string{g[0].address}
						}
					}
					for _, o := range g {
						eventually(t, "each has a leader, and lists the new addresses", func() bool {
							return o.who().GetLeader() != 0 && slices.EqualFunc(o.who().GetMembers(), g, func(m *pb.Member, at *one) bool { return m.GetAddress() == at.address })
						})
					}
					time.Sleep(10 * time.Second)
					if get(t, g.leader().store(), "xkey") != "value" {
						t.Error("a change is lost")
					}
					for _, o := range g {
						o.stop()
					}
				}
				g[1].stop()
				g[2].stop()
				move(g)
				restart([]string{}...)
				restart() // the configuration has the addresses now
			})
		})
	}
}
