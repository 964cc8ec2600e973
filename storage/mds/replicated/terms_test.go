package replicated_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestTheNextLeaderHasAllThatWasAcknowledged(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		for round := range 3 {
			old := g.leader()
			db := old.store()
			for i := range 20 {
				if err := put(t.Context(), db, fmt.Sprintf("zz%d-%d", round, i), "v"); err != nil {
					t.Fatal(err)
				}
			}
			old.stop()
			next := g.others(old).leader()
			for earlier := range round + 1 {
				for i := range 20 {
					if key := fmt.Sprintf("zz%d-%d", earlier, i); get(t, next.store(), key) != "v" {
						t.Fatalf("round %d: %s is lost", round, key)
					}
				}
			}
			if err := put(t.Context(), db, "zz", "x"); !errors.Is(err, backend.ErrClosed) {
				t.Errorf("update of the last term: %v", err)
			}
			if err := old.start(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// Raft's own transfer blocks for good when it is repeated, and raft then refuses all entries: hashicorp/raft#696.
func TestALeaderServesThroughHandOversThatFail(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		leader := g.leader()
		db, dead := leader.store(), g.others(leader)[0]
		id := backend.ServerID(dead.who().GetSelf())
		dead.stop()
		var clients sync.WaitGroup
		defer clients.Wait()
		failing, done := context.WithCancel(t.Context())
		defer done()
		clients.Go(func() {
			for ; failing.Err() == nil; time.Sleep(50 * time.Millisecond) {
				begun := time.Now()
				if err := put(t.Context(), db, "zz", begun.String()); err != nil || time.Since(begun) > 100*time.Millisecond {
					t.Errorf("a change took %v: %v", time.Since(begun), err)
					return
				}
			}
		})
		for range 3 {
			if _, err := leader.member.HandOver(t.Context(), id); !errors.Is(err, backend.ErrBusy) {
				t.Errorf("a transfer to an MDS that is down: %v", err)
			}
		}
		done()
		clients.Wait()
		for range 2 { // away and back
			next := g.others(dead).others(g.leader())[0]
			if _, err := g.leader().member.HandOver(t.Context(), 0); err != nil {
				t.Fatal(err)
			}
			if err := put(t.Context(), next.store(), "zz", "value"); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// TestLeadershipIsHandedOver checks that the old term is over, and nothing is lost, while
// somebody writes.
func TestLeadershipIsHandedOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		for range 5 {
			old := g.leader()
			db := old.store()
			var writing sync.WaitGroup
			acknowledged, begun := 0, make(chan struct{})
			writing.Go(func() {
				for ; ; acknowledged++ {
					if acknowledged == 20 {
						close(begun)
					}
					if put(context.Background(), db, fmt.Sprint("zz", acknowledged), "v") != nil {
						return
					}
				}
			})
			to := g.others(old)[0]
			<-begun
			at := time.Now()
			leader, err := old.member.HandOver(t.Context(), backend.ServerID(to.who().GetSelf()))
			if err != nil || uint32(leader) != to.who().GetSelf() {
				t.Fatalf("led by %d, %v", leader, err)
			}
			t.Logf("handed over in %v", time.Since(at))
			writing.Wait()
			now := to.store()
			t.Logf("next term after %v, %d writes", time.Since(at), acknowledged)
			for i := range acknowledged {
				if get(t, now, fmt.Sprint("zz", i)) != "v" {
					t.Fatalf("write %d of %d is lost", i, acknowledged)
				}
			}
			if err := old.member.Await(t.Context()); !isAt(err, to.address) {
				t.Errorf("the old leader says %v, want that it is %s", err, to.address)
			}
		}
		old := g.leader()
		if _, err := old.member.HandOver(t.Context(), 99); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("handing over to nobody: %v", err)
		}
	})
}

func isAt(err error, address string) bool {
	other := (*backend.OtherMDSError)(nil)
	return errors.As(err, &other) && other.Address == address
}

// TestALeaderWithoutAMajorityAnswersNothing has the others end.
func TestALeaderWithoutAMajorityAnswersNothing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		old := g.leader()
		db := old.store()
		for _, o := range g.others(old) {
			o.stop()
		}
		if err := put(t.Context(), db, "zz", "x"); !errors.Is(err, backend.ErrClosed) {
			t.Errorf("update without a majority: %v", err)
		}
		if err := db.View(t.Context(), func(store.Txn) error { return nil }); !errors.Is(err, backend.ErrClosed) {
			t.Errorf("view without a majority: %v", err)
		}
		if err := old.member.Await(t.Context()); !isAt(err, "") {
			t.Errorf("a member without a majority says %v", err)
		}
		for _, o := range g.others(old) {
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
		}
		if err := put(t.Context(), g.leader().store(), "zz", "y"); err != nil {
			t.Error(err)
		}
	})
}

// TestARepeatedRequestIsDoneOnce repeats at the next leader what the last one has done.
func TestARepeatedRequestIsDoneOnce(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		old := g.leader()
		once := mds.WithRequest(t.Context(), store.RequestID{1})
		version, err := old.currentMDS().PutRecord(once, "r", []byte("v"), 0)
		if err != nil {
			t.Fatal(err)
		}
		old.stop()
		again, err := g.others(old).leader().currentMDS().PutRecord(once, "r", []byte("v"), 0)
		if err != nil || again != version {
			t.Errorf("repeated: version %d, %v; was %d", again, err, version)
		}
	})
}

func TestAMemberThatLacksEntriesPullsTheFile(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		leader := g.leader()
		late := g.others(leader)[0]
		late.stop()
		small := func(o *replicated.Options) { o.LogLimit = 1 }
		for _, o := range g.others(late) { // their logs are cut soon
			o.stop()
			o.opts = small
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 300 {
			if err := put(t.Context(), g.others(late).leader().store(), fmt.Sprint("zz", i), "v"); err != nil {
				t.Fatal(err)
			}
		}
		for _, o := range g.others(late) {
			if err := o.member.CutLog(); err != nil {
				t.Fatal(err)
			}
		}
		if err := late.start(); err != nil {
			t.Fatal(err)
		}
		last := g.others(late).leader().who().GetApplied()
		eventually(t, "it has caught up", func() bool { return late.who().GetApplied() >= last })
		if !late.pulled() {
			t.Error("it has not pulled the file")
		}
		if _, err := g.others(late).leader().member.HandOver(t.Context(), backend.ServerID(late.who().GetSelf())); err != nil {
			t.Fatal(err)
		}
		if got := get(t, late.store(), "zz299"); got != "v" {
			t.Errorf("zz299 is %q", got)
		}
	})
}

// TestAMemberWithAnotherStateIsMended changes the file of a member behind its back.
func TestAMemberWithAnotherStateIsMended(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		odd := g.others(g.leader())[0]
		odd.stop()
		s := odd.openAlone()
		mark := s.Mark()
		changes, _, err := s.Try([]*store.Pending{store.NewPending(func(tx store.Txn) error { return tx.Put([]byte("zz"), []byte("wrong")) })})
		if err == nil {
			err = s.Apply([]store.LogEntry{{Index: mark.Index + 1, Term: mark.Term, Changes: changes}})
		}
		if err != nil {
			t.Fatal(err)
		}
		s.Close()
		if err := put(t.Context(), g.leader().store(), "zzmeanwhile", "v"); err != nil {
			t.Fatal(err)
		}
		seen, resume := context.WithCancel(t.Context())
		defer resume()
		odd.opts = func(o *replicated.Options) { // it would mend itself too fast, so it is held where it logs the trouble
			o.Logger = slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
				if a.Equal(slog.String("trouble", "apply")) {
					<-seen.Done()
				}
				return a
			}}))
		}
		if err := odd.start(); err != nil {
			t.Fatal(err)
		}
		for i := range 3 {
			if err := put(t.Context(), g.leader().store(), fmt.Sprint("zz", i), "v"); err != nil {
				t.Fatal(err)
			}
		}
		eventually(t, "it says so", func() bool { return odd.who().GetTrouble() != "" })
		testkit.ExpectProblem(t, problem.Decode(odd.who().GetProblems()).All(), problem.MDSDiverged, "")
		resume()
		last := g.leader().who().GetApplied()
		eventually(t, "it has caught up", func() bool { return odd.who().GetApplied() >= last })
		if !odd.pulled() {
			t.Error("it has not pulled the file")
		}
		odd.stop()
		s = odd.openAlone()
		defer s.Close()
		err = s.View(t.Context(), func(tx store.Txn) error {
			if b, err := tx.Get([]byte("zz")); err != nil || b != nil {
				return fmt.Errorf("zz is %q, %w", b, err)
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	})
}
