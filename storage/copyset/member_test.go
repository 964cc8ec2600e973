package copyset

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestReconcileAddsAndRemovesMembers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		c := g.client(1)
		for i := range 8 {
			c.write(1, int64(i)*8192, pattern(byte(i), 8192))
		}
		g.snapshotAll()
		leave := g.follower().id // before there is a fourth to choose
		g.start(g.add(4), nil)
		want := []backend.ServerID{4}
		for id := range backend.ServerID(3) {
			if id+1 != leave {
				want = append(want, id+1)
			}
		}
		reconcile := func(want, rebuild []backend.ServerID) {
			t.Helper()
			g.until("the configuration is as wanted", func() bool {
				done, err := g.leader().replica.Load().Reconcile(t.Context(), want, rebuild)
				if err != nil && !retriable(err) && !errors.Is(err, backend.ErrBusy) {
					t.Logf("reconcile: %v", err)
				}
				return done
			})
		}
		reconcile(want, nil)
		g.stop(leave)
		delete(g.members, leave)
		st := g.leader().replica.Load().Status()
		slices.Sort(st.Voters)
		slices.Sort(want)
		if !slices.Equal(st.Voters, want) || len(st.Learners) != 0 {
			t.Errorf("voters %v and learners %v, expected %v", st.Voters, st.Learners, want)
		}
		if g.members[4].replica.Load().Pulled() == 0 {
			t.Error("the new member has pulled nothing")
		}
		g.wantSameChunks()

		// The leader itself is to go: it hands over and is then removed.
		g.start(g.add(5), nil)
		old := g.leader().id
		want = append(slices.DeleteFunc(want, func(id backend.ServerID) bool { return id == old }), 5)
		reconcile(want, nil)
		if now := g.leader().id; now == old {
			t.Error("the removed leader leads")
		}
		g.stop(old)
		delete(g.members, old)
		c.write(1, 0, pattern(99, 512))
		c.want(1, 0, pattern(99, 512))
		c.want(1, 8192, pattern(1, 8192))
		g.wantSameChunks()
	})
}

// TestALostMemberDoesNotCountOnceItIsReplaced: with four voters, one of them lost, the copyset would
// stand still when the new one is lost, too, although two of three have all data.
func TestALostMemberDoesNotCountOnceItIsReplaced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		g.awaitAllApplied()
		lost := g.follower().id
		g.stop(lost)
		delete(g.members, lost)
		g.start(g.add(4), nil)
		want := slices.DeleteFunc([]backend.ServerID{1, 2, 3, 4}, func(id backend.ServerID) bool { return id == lost })
		g.until("the new member has a vote", func() bool {
			leader := g.leader().replica.Load()
			if _, err := leader.Reconcile(t.Context(), want, nil); err != nil && !retriable(err) && !errors.Is(err, backend.ErrBusy) {
				t.Logf("reconcile: %v", err)
			}
			return slices.Contains(leader.Status().Voters, 4)
		})
		g.stop(4)
		delete(g.members, 4)
		c.write(1, 0, pattern(2, 512))
		c.want(1, 0, pattern(2, 512))
	})
}

func TestReconcileKeepsAMajority(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		g.awaitAllApplied()
		down := g.follower()
		g.stop(down.id)
		other := g.follower()
		_, err := g.leader().replica.Load().Reconcile(t.Context(), []backend.ServerID{1, 2, 3}, []backend.ServerID{other.id})
		if !errors.Is(err, backend.ErrBusy) {
			t.Errorf("removing one of two that are left: %v, expected ErrBusy", err)
		}
		if done, err := other.replica.Load().Reconcile(t.Context(), []backend.ServerID{1}, nil); done || err != nil {
			t.Errorf("on a follower: %v, %v", done, err)
		}
	})
}

func TestADeadLearnerDoesNotHoldUpAnotherOne(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		g.client(1).write(1, 0, pattern(1, 512))
		g.start(g.add(4), nil)
		g.stop(4)
		delete(g.members, 4)
		g.start(g.add(5), nil)
		g.until("the one that runs has a vote", func() bool {
			leader := g.leader().replica.Load()
			if done, err := leader.Reconcile(t.Context(), []backend.ServerID{1, 2, 3, 4, 5}, nil); done {
				t.Errorf("done without the dead one: %v", err)
			}
			return slices.Contains(leader.Status().Voters, 5)
		})
	})
}

func TestALeaderThatIsToGoDoesNotWaitForADeadSuccessor(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		g.client(1).write(1, 0, pattern(1, 512))
		old := g.leader().id
		want := slices.DeleteFunc([]backend.ServerID{1, 2, 3, 4}, func(id backend.ServerID) bool { return id == old })
		g.stop(want[0])
		delete(g.members, want[0])
		g.start(g.add(4), nil)
		g.until("the old leader is removed", func() bool {
			for _, id := range []backend.ServerID{old, want[1], want[2]} {
				if done, _ := g.members[id].replica.Load().Reconcile(t.Context(), want, nil); done {
					return true
				}
			}
			return false
		})
	})
}

func TestAVoterThatWasAwayElectsAMemberThatItDoesNotKnow(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		g.awaitAllApplied()
		leader, away := g.leader(), g.follower()
		g.stop(away.id)
		replaced := g.follower().id
		g.start(g.add(4), nil)
		g.until("a member is replaced", func() bool {
			done, _ := leader.replica.Load().Reconcile(t.Context(), []backend.ServerID{leader.id, away.id, 4}, nil)
			return done
		})
		c.write(1, 0, pattern(2, 512))
		for _, id := range []backend.ServerID{replaced, leader.id} {
			g.stop(id)
			delete(g.members, id)
		}
		g.start(away, nil)
		c.want(1, 0, pattern(2, 512))
	})
}

// The copyset is idle, so the member whose disk hangs has all entries. If the voter that is away were removed, its
// return could not restore the quorum.
func TestAVoterIsNotRemovedWhileAnotherOneCannotWrite(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		g.awaitAllApplied()
		leader, hung := g.leader(), g.follower()
		away, slow := g.third(leader, hung), &slowDisk{FS: disk.OS()}
		hung.fs = slow
		g.restart(hung.id)
		c.write(1, 0, pattern(2, 512))
		g.awaitAllApplied()
		g.stop(away.id)
		slow.sync.Store(int64(3 * memberTimeout))
		defer slow.sync.Store(0)

		replica := leader.replica.Load()
		_, err := replica.Reconcile(t.Context(), []backend.ServerID{1, 2, 3}, []backend.ServerID{away.id})
		if voters := replica.Status().Voters; !errors.Is(err, backend.ErrBusy) || len(voters) != 3 {
			t.Fatalf("the voters are %v, and the error is %v", voters, err)
		}
		g.start(away, nil)
		c.write(1, 0, pattern(3, 512))
	})
}

func TestAMemberLearnsOfItsRemovalOnlyWhenThatIsCommitted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		leader, leaving := g.leader(), g.follower()
		staying, slow := g.third(leader, leaving), &slowDisk{FS: disk.OS()}
		staying.fs = slow
		g.restart(staying.id)
		g.client(1).write(1, 0, pattern(1, 512))
		g.awaitAllApplied()
		slow.sync.Store(int64(200 * time.Millisecond))
		defer slow.sync.Store(0)
		isVoter := func() bool { return slices.Contains(leaving.replica.Load().node.Voters(), leaving.id) }
		replica, removed := leader.replica.Load(), make(chan error, 1)
		go func() {
			_, err := replica.Reconcile(t.Context(), []backend.ServerID{leader.id, staying.id}, nil)
			removed <- err
		}()
		g.until("the leader has begun the removal", func() bool { return len(replica.node.Voters()) == 2 })
		time.Sleep(100 * time.Millisecond)
		if len(removed) > 0 || !isVoter() {
			t.Errorf("the removal has ended: %v; the member counts itself as a voter: %v", len(removed) > 0, isVoter())
		}
		g.must(<-removed)
		g.until("the member knows of its removal", func() bool { return !isVoter() })
	})
}

func TestARestartedFounderReportsItsVotersWithoutALeader(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		g.client(1).write(1, 0, pattern(1, 4096))
		m := g.follower()
		for id := range g.members {
			g.stop(id)
		}
		g.start(m, nil)
		if got := m.replica.Load().Status().Voters; len(got) != 3 {
			t.Errorf("the voters are %v", got)
		}
	})
}

func TestANewFounderReportsItsVotersBeforeItsFirstEntry(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 0, nil)
		m, founders := g.add(1), []backend.ServerID{1, 2, 3}
		g.start(m, founders)
		defer g.stop(m.id)
		if got := m.replica.Load().Status().Voters; !slices.Equal(got, founders) {
			t.Errorf("the voters are %v", got)
		}
	})
}
