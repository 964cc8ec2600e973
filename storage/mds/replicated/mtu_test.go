package replicated_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// startLosingLargePackets returns three MDS. The first one leads, and has a large entry that it cannot send to the others.
func startLosingLargePackets(t *testing.T) group {
	var drop atomic.Bool
	first := newOne(t)
	first.opts = func(o *replicated.Options) {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := virtual.Dial(ctx, address)
			if err != nil {
				return nil, err
			}
			return virtual.WithMTU(conn, 1400, &drop), nil
		}
	}
	if err := first.start(); err != nil {
		t.Fatal(err)
	}
	db := first.store()
	g := group{first, startOne(t, first.address), startOne(t, first.address)}
	for _, o := range g {
		eventually(t, "all have a vote", func() bool { return o.voters() == 3 })
	}
	drop.Store(true)
	go put(t.Context(), db, "large", strings.Repeat("x", 4000))
	time.Sleep(100 * time.Millisecond)
	return g
}

func wantAnotherLeaderWithin(t *testing.T, g group, bound time.Duration) {
	t.Helper()
	began := time.Now()
	eventually(t, "another MDS leads", func() bool { return slices.ContainsFunc(g[1:], (*one).leads) })
	err := put(t.Context(), g[1:].leader().store(), "large", strings.Repeat("y", 4000))
	if took := time.Since(began); err != nil || took > bound {
		t.Errorf("a large change has ended after %v with %v", took, err)
	}
}

func TestALeaderWhoseLargePacketsVanishIsReplaced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		wantAnotherLeaderWithin(t, startLosingLargePackets(t), 15*time.Second)
	})
}

func TestANewLeaderWhoseLargePacketsVanishIsReplaced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startLosingLargePackets(t)
		for _, o := range slices.Backward(g) {
			o.stop()
		}
		// While only two run, the one with the longer log must win the election.
		for _, o := range g {
			time.Sleep(10 * time.Second)
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
		}
		wantAnotherLeaderWithin(t, g, 15*time.Second)
	})
}
