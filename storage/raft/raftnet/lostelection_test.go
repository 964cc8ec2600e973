package raftnet

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// takeover is a group of three, in which heir is about to get a TimeoutNow.
type takeover struct {
	*cluster
	*muffler
	old, heir, third *server
}

func (o takeover) write(leader *server) {
	o.t.Helper()
	if err := o.apply(leader, 0, []byte("x")); err != nil {
		o.t.Fatal(err)
	}
}

// stand makes the heir stand just after a long campaign, so raft's election timeout is 20 to 40 s.
func (o takeover) stand() {
	g := o.heir.replicas[0].group
	g.mu.Lock()
	g.campaignState = campaign{tries: 6, due: g.net.now(), step: g.step()}
	g.mu.Unlock()
	g.adjustElectionTimeout()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.injectLocked()
}

// In each case the heir loses an election outside a campaign, and is then the only server that can be elected.
func TestLoserOfAnElectionStandsAgainBeforeRaftsTimeout(t *testing.T) {
	for name, lose := range map[string]func(takeover){
		"a request fails before the leader is suspected": func(o takeover) {
			o.stop(o.third)
			o.write(o.old)
			o.silence(o.old.id, true)
			o.stand()
			time.Sleep(o.old.net.opts.Suspect)
			o.restart(o.third)
		},
		"the replica of the leader closes": func(o takeover) {
			o.stop(o.third)
			o.write(o.old)
			_ = o.old.replicas[0].group.Close()
			o.stand()
			time.Sleep(o.old.net.opts.Suspect)
			o.restart(o.third)
		},
		"the winner crashes": func(o takeover) {
			o.silence(o.heir.id, true)
			o.stand()
			if err := o.old.replicas[0].raft.LeadershipTransferToServer(PeerID(o.third.id), PeerAddress(o.third.id)).Error(); err != nil {
				o.t.Fatal(err)
			}
			o.newLeader(o.old, 0)
			o.silence(o.heir.id, false)
			time.Sleep(2 * time.Second)
			if state := o.heir.replicas[0].raft.State(); state != raft.Candidate {
				o.t.Fatalf("the loser is a %v", state)
			}
			o.stop(o.old)
			o.write(o.third)
			o.stop(o.third)
			o.restart(o.old)
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				o := takeover{muffler: newMuffler()}
				o.cluster = newCluster(t, 3, 1, func(c *cluster) {
					c.dial = o.muffler.dial
					c.tune = func(conf *raft.Config) { conf.HeartbeatTimeout, conf.ElectionTimeout = time.Second, time.Second }
				})
				o.stableLeader(0)
				time.Sleep(campaignMax) // until the losers of the first election have stopped waiting for its winner
				o.old = o.stableLeader(0)
				others := slices.DeleteFunc(slices.Clone(o.servers), func(s *server) bool { return s == o.old })
				o.heir, o.third = others[0], others[1]
				lose(o)
				took := eventually(t, "the heir leads", func() bool { return o.heir.replicas[0].raft.State() == raft.Leader })
				t.Logf("it leads after %v", took)
				if took > 3*campaignMax {
					t.Error("it has waited for raft's election timeout")
				}
			})
		})
	}
}
