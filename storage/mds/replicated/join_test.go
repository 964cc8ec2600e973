package replicated_test

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// An even number of voters survives no more losses than one less.
func TestTheNumberOfVotersIsOdd(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := startOne(t)
		a.store()
		b := startOne(t, a.address)
		eventually(t, "the second one follows", func() bool { return len(a.who().GetMembers()) == 2 })
		if err := put(t.Context(), a.store(), "zz", "1"); err != nil {
			t.Fatal(err)
		}
		eventually(t, "it learns", func() bool { return b.who().GetApplied() >= a.who().GetApplied() })
		if n := a.voters(); n != 1 {
			t.Errorf("%d vote, want 1", n)
		}
		c := startOne(t, b.address) // who leads is found out
		eventually(t, "all three vote", func() bool { return a.voters() == 3 && c.voters() == 3 })
		a.stop()
		if got := get(t, (group{b, c}).leader().store(), "zz"); got != "1" {
			t.Errorf("zz is %q", got)
		}
	})
}

// TestAMemberMayMove starts a follower, and one that is alone, at another address.
func TestAMemberMayMove(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		known := func(in *one, address string) func() bool {
			return func() bool {
				for _, m := range in.who().GetMembers() {
					if m.GetAddress() == address {
						return true
					}
				}
				return false
			}
		}
		alone := startOne(t)
		alone.store()
		alone.stop()
		alone.address = ""
		if err := alone.start(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "it knows where it is", known(alone, alone.address))

		g := startGroup(t, 3)
		moved := g.others(g.leader())[0]
		moved.stop()
		moved.address = ""
		if err := moved.start(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the leader knows where it is", known(g.leader(), moved.address))
		last := g.leader().who().GetApplied()
		eventually(t, "it follows again", func() bool { return moved.who().GetApplied() >= last })
	})
}

func refused(t *testing.T, what string, err, want error, words ...string) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", what, err, want)
		return
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			t.Errorf("%s: %q does not say %q", what, err, w)
		}
	}
}

func TestWhoMustNotJoinIsToldWhatToDo(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		one := g.others(g.leader())[0]

		// A member that lost its disk comes back with a new directory at the old address.
		one.stop()
		again := newOne(t)
		again.address = one.address
		refused(t, "the same address twice", again.start(g[0].address, g[1].address, g[2].address), backend.ErrExists, "already", "mds remove mds")
		if err := one.start(); err != nil {
			t.Fatal(err)
		}

		g.leader().withCopyset()
		eventually(t, "the first member knows of the copyset", func() bool { return !g[0].who().GetUnused() })
		other := startOne(t)
		other.store()
		other.stop()
		refused(t, "a member of another cluster", other.start(g[0].address), backend.ErrInvalid, "keep this directory")

		machine := newOne(t)
		db, err := store.OpenBolt(filepath.Join(machine.dir, replicated.FileName))
		if err != nil {
			t.Fatal(err)
		}
		if err := put(t.Context(), db, "zz", "x"); err != nil {
			t.Fatal(err)
		}
		db.Close()
		refused(t, "a directory with other metadata", machine.start(g[0].address), backend.ErrInvalid, "keep this directory")

		one.stop()
		if err := os.RemoveAll(filepath.Join(one.dir, replicated.LogName)); err != nil {
			t.Fatal(err)
		}
		refused(t, "a member without its log", one.start(), backend.ErrInvalid, "log is missing")
	})
}

// TestACopyOfAMembersDirectoryDoesNotStart starts it at another address, beside the original.
func TestACopyOfAMembersDirectoryDoesNotStart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		original := g.others(g.leader())[0]
		original.stop()
		copied := newOne(t)
		if err := os.CopyFS(copied.dir, os.DirFS(original.dir)); err != nil {
			t.Fatal(err)
		}
		if err := original.start(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the original follows", func() bool { return original.who().GetLeader() != 0 })
		refused(t, "a copy", copied.start(), backend.ErrExists, original.address, "copy of its directory")
		if err := put(t.Context(), g.leader().store(), "zz", "1"); err != nil {
			t.Error(err)
		}
	})
}

func TestARemovedMemberEnds(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		leader := g.leader()
		gone := g.others(leader)[0]
		id := gone.who().GetSelf()
		remove := func(id uint32) error {
			_, err := g.others(gone).leader().member.Service().RemoveMember(t.Context(), &pb.RemoveMemberRequest{Id: id})
			return err
		}
		refused(t, "removing who is not there", remove(77), backend.ErrNotFound, "mds77", "mds1, mds2, mds3")
		if err := remove(id); err != nil {
			t.Fatal(err)
		}
		eventually(t, "it knows", func() bool {
			gone.mu.Lock()
			defer gone.mu.Unlock()
			return gone.failed != nil && strings.Contains(gone.failed.Error(), "removed")
		})
		if n := leader.voters(); n != 2 {
			t.Errorf("%d vote, want 2", n)
		}
		if err := put(t.Context(), leader.store(), "zz", "1"); err != nil {
			t.Error(err)
		}
		// Another one takes its place, with an id of its own.
		next := startOne(t, leader.address)
		eventually(t, "three vote again", func() bool { return leader.voters() == 3 })
		if got := next.who().GetSelf(); got != 4 {
			t.Errorf("the new one is mds%d, want mds4", got)
		}
		// A leader that is removed has another one take over first.
		_, err := leader.member.Service().RemoveMember(t.Context(), &pb.RemoveMemberRequest{Id: leader.who().GetSelf()})
		if other := (*backend.OtherMDSError)(nil); !errors.As(err, &other) {
			t.Errorf("removing the leader: %v, want to be sent to the next one", err)
		}
	})
}

// TestALearnerThatHasDiedGetsNoVote: it would count among those of which a majority has to answer.
func TestALearnerThatHasDiedGetsNoVote(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		first := startOne(t)
		first.store()
		second := startOne(t, first.address)
		eventually(t, "the second follows", func() bool {
			return second.who().GetApplied() >= first.who().GetApplied() && len(second.who().GetMembers()) == 2
		})
		second.stop()
		third := startOne(t, first.address)
		eventually(t, "the third follows", func() bool { return len(third.who().GetMembers()) == 3 })
		if n := first.voters(); n != 1 {
			t.Errorf("%d have a vote while the second is gone, want 1", n)
		}
		if err := second.start(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "all have a vote", func() bool { return first.voters() == 3 && third.voters() == 3 })
	})
}

// The removal of a member leaves an even number of voters, and its replacement may be slow to answer.
func TestASilentLearnerChangesNoNumberOfVoters(t *testing.T) {
	for voters := 1; voters <= 5; voters++ {
		virtual.Run(t, func(t *testing.T) {
			g := startGroup(t, voters|1)
			leader := g.leader()
			service := leader.member.Service()
			if voters%2 == 0 {
				if _, err := service.RemoveMember(t.Context(), &pb.RemoveMemberRequest{Id: g.others(leader)[0].who().GetSelf()}); err != nil {
					t.Fatal(err)
				}
			}
			silent := startOne(t)
			silent.stop()
			for _, started := range []bool{false, true} {
				if _, err := service.Join(t.Context(), &pb.JoinRequest{Uuid: "silent", Address: silent.address, Started: started, Version: version.Current}); err != nil {
					t.Fatal(err)
				}
			}
			if n := leader.voters(); n != voters {
				t.Errorf("%d vote, want %d", n, voters)
			}
		})
	}
}

func TestASilentNeighbourDoesNotHideThatADirectoryIsACopy(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		original, copied := startOne(t), newOne(t)
		original.store()
		original.stop()
		if err := errors.Join(os.CopyFS(copied.dir, os.DirFS(original.dir)), original.start()); err != nil {
			t.Fatal(err)
		}
		original.store()
		const silent = "127.0.0.1:1"
		copied.opts = func(o *replicated.Options) {
			o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				if address == silent {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return virtual.Dial(ctx, address)
			}
		}
		refused(t, "a copy", copied.start(silent), backend.ErrExists, "copy of its directory")
	})
}
