package replicated_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/virtual"
	"github.com/opencurve/curve-nbd/backend/remote"
)

func TestOnlyAGatewayReplacesALeaderThatItCannotReach(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		leader := g.leader()
		meta, err := remote.DialMeta([]string{g[0].address, g[1].address, g[2].address}, remote.MetaOptions{
			CallTimeout: 20 * time.Second,
			Dialer: func(ctx context.Context, address string) (net.Conn, error) {
				if address == leader.address {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return virtual.Dial(ctx, address)
			},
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
