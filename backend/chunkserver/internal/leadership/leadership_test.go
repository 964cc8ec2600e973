package leadership

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestLeadershipMovesOnlyToABetterServer(t *testing.T) {
	const ms = time.Millisecond
	well := func(sync time.Duration) Follower { return Follower{Answered: true, Sync: sync} }
	hangs := func(stall time.Duration) Leader { return Leader{Unhealthy: true, Stall: stall, Sync: stall} }
	slow := func(sync time.Duration) Leader { return Leader{Slow: true, Sync: sync} }
	stuck := func(d time.Duration) Copyset { return Copyset{Stuck: d} }
	to := func(id backend.ServerID) Decision { return Decision{Transfer: true, To: id} }
	force := func(id backend.ServerID) Decision { return Decision{Transfer: true, To: id, Force: true} }
	var (
		away, fast, hung = Follower{}, well(ms), well(time.Second)
		noSpace          = Follower{Answered: true, Sync: ms, Full: true}
		unwell           = Follower{Answered: true, Sync: ms, Unwell: true}
		healthy, full    = Leader{Sync: ms}, Leader{Sync: ms, Full: true}
		fresh            = Leader{Unhealthy: true, Stall: time.Second, FreshStall: true}
		idle             = Copyset{}
		stays, shared    = Decision{}, Decision{SharedStall: true}
	)
	for _, c := range []struct {
		name          string
		leader        Leader
		copyset       Copyset
		second, third Follower
		want          Decision
	}{
		{"nothing is wrong", Leader{Sync: 9 * ms}, stuck(StuckAfter - 1), fast, fast, stays},

		{"claimed", healthy, Copyset{Claimant: 3}, away, away, to(3)},
		{"claimed while draining", Leader{Draining: true}, Copyset{Claimant: 3}, away, away, to(3)},
		{"claimed, but about to be stuck", healthy, Copyset{Claimant: 3, Stuck: 600 * ms}, fast, fast, stays},
		{"claimed, and stuck", healthy, Copyset{Claimant: 3, Stuck: StuckAfter}, fast, fast, force(2)},

		{"hung, one follower is well", hangs(time.Second), idle, hung, fast, force(0)},
		{"hung, as all are", hangs(time.Second), stuck(time.Second), hung, hung, shared},
		{"hung, one follower too, one is away", hangs(time.Second), idle, hung, away, shared},
		{"hung, nobody answers", hangs(time.Second), idle, away, away, force(0)},
		{"hung, the followers are only slow", hangs(time.Minute), idle, hung, hung, force(0)},
		{"hung, the followers work again", hangs(time.Second), Copyset{SharedStall: true}, unwell, unwell, force(0)},
		{"just hung, and idle", fresh, idle, fast, fast, stays},
		{"just hung, and changes wait", fresh, stuck(ms), fast, fast, force(0)},
		{"all work again", hangs(0), idle, unwell, unwell, shared},
		{"works again, one follower never hung", hangs(0), idle, unwell, fast, force(0)},
		{"works again after a shared stall", hangs(0), Copyset{SharedStall: true}, fast, fast, shared},

		{"stuck, the followers are well", healthy, stuck(StuckAfter), fast, fast, force(2)},
		{"stuck while draining", Leader{Draining: true}, stuck(StuckAfter), fast, fast, stays},
		{"stuck, nobody answers", healthy, stuck(StuckAfter), away, away, stays},
		{"stuck, because the followers hang", healthy, stuck(StuckAfter), well(2 * time.Second), well(3 * time.Second), stays},
		{"stuck briefly, all disks are busy", Leader{Sync: 100 * ms}, stuck(2 * time.Second), well(100 * ms), well(100 * ms), stays},
		{"stuck for long, all disks are busy", Leader{Sync: 100 * ms}, stuck(4 * time.Second), well(100 * ms), well(100 * ms), force(2)},

		{"full, the followers have space", full, idle, well(3 * ms), well(2 * ms), to(3)},
		{"full, one follower has space", full, idle, noSpace, well(9 * ms), to(3)},
		{"full, as all are", full, idle, noSpace, noSpace, stays},
		{"full, a follower gives no sync time", full, idle, well(0), unwell, to(2)},

		{"slow, the followers are fast", slow(100 * ms), idle, well(5 * ms), well(6 * ms), to(2)},
		{"slow, as all are", slow(300 * ms), idle, well(150 * ms), well(200 * ms), stays},
		// With the second as the leader, the quorum would still need one of the slow disks.
		{"slow, one follower is fast", slow(100 * ms), idle, well(5 * ms), well(100 * ms), stays},
		{"slow, the followers give no sync time", slow(100 * ms), idle, well(0), well(0), stays},
		{"slow, the fastest follower is unwell", slow(100 * ms), idle, unwell, well(6 * ms), to(3)},
	} {
		if got := Decide(c.leader, c.copyset, map[backend.ServerID]Follower{2: c.second, 3: c.third}); got != c.want {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.want)
		}
	}
}
