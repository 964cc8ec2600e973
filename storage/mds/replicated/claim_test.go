package replicated_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

type dialer = func(context.Context, string) (net.Conn, error)

// dialAllBut returns a dialer whose packets to one address vanish.
func dialAllBut(blocked string) dialer {
	return func(ctx context.Context, address string) (net.Conn, error) {
		if address == blocked {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return virtual.Dial(ctx, address)
	}
}

func TestOnlyAGatewayReplacesALeaderThatItCannotReach(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		leader := g.leader()
		meta, err := remote.DialMeta([]string{g[0].address, g[1].address, g[2].address}, remote.MetaOptions{
			CallTimeout: 20 * time.Second,
			Dialer:      dialAllBut(leader.address),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer meta.Close()
		if _, err := meta.Volume(t.Context(), "none"); !errors.Is(err, backend.ErrUnreachable) || !leader.leads() {
			t.Fatalf("a client that opens no volume gets %v, and the leader still leads: %v", err, leader.leads())
		}
		began := time.Now()
		if _, err := meta.OpenVolume(t.Context(), "none", "gateway", backend.OpenExclusive); !errors.Is(err, backend.ErrNotFound) {
			t.Fatalf("an open gets no answer in %v: %v", time.Since(began), err)
		}
		if leader.leads() {
			t.Error("the leader has not handed over")
		}
	})
}

// The gateway's second MDS is cut off from the leader too, so only the third one can take over.
func TestGatewayReplacesALeaderThatAFollowerCannotReachEither(t *testing.T) {
	// It names the leader, but cannot claim the leadership.
	t.Run("the follower hears the leader", virtual.Test(func(t *testing.T) { testClaimPastAFollower(t, true) }))
	// It holds each call, which the client then sends back to the leader that the third one names.
	t.Run("the follower has no leader", virtual.Test(func(t *testing.T) { testClaimPastAFollower(t, false) }))
}

func testClaimPastAFollower(t *testing.T, hearsLeader bool) {
	var dial atomic.Value // the leader's dialer
	dial.Store(virtual.Dial)
	leader := newOne(t)
	leader.opts = func(o *replicated.Options) {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) { return dial.Load().(dialer)(ctx, address) }
	}
	if err := leader.start(); err != nil {
		t.Fatal(err)
	}
	leader.store()
	second, third := startOne(t, leader.address), startOne(t, leader.address)
	eventually(t, "all have a vote", func() bool { return second.voters() == 3 && third.voters() == 3 })
	if !hearsLeader {
		dial.Store(dialAllBut(second.address))
	}
	second.stop()
	time.Sleep(time.Second) // until no dial of the leader is under way that began before
	second.opts = func(o *replicated.Options) { o.Dial = dialAllBut(leader.address) }
	if err := second.start(); err != nil {
		t.Fatal(err)
	}
	time.Sleep(5 * time.Second)
	if hears := second.who().GetLeader() != 0; hears != hearsLeader {
		t.Fatalf("the second MDS has a leader: %v", hears)
	}

	meta, err := remote.DialMeta([]string{leader.address, second.address, third.address}, remote.MetaOptions{
		CallTimeout: 20 * time.Second,
		Dialer:      dialAllBut(leader.address),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer meta.Close()
	began := time.Now()
	if _, err := meta.OpenVolume(t.Context(), "none", "gateway", backend.OpenExclusive); !errors.Is(err, backend.ErrNotFound) {
		t.Fatalf("an open gets no answer in %v: %v", time.Since(began), err)
	}
	if !third.leads() {
		t.Error("the third MDS does not lead")
	}
}
