package target_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/nvme/target"
)

// cutOff are metadata whose records cannot be refreshed while away is set.
type cutOff struct {
	backend.Meta
	away atomic.Bool
}

func (c *cutOff) RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error) {
	if c.away.Load() {
		return nil, 0, backend.ErrUnreachable
	}
	return c.Meta.RecordChanges(ctx, prefix, mark)
}

func TestConnectWithoutAnMDSIsNotRefusedForGood(t *testing.T) {
	r := *newRig(t, target.Options{})
	meta, g := &cutOff{Meta: r.meta}, gateway.New(r.meta, r.chunks, gateway.Options{})
	r.registry = registry.New(meta, registry.Options{Logger: slog.New(slog.DiscardHandler)})
	r.server = target.NewServer(g, r.registry, target.Options{Shared: meta})
	t.Cleanup(func() {
		must(t, errors.Join(r.server.Shutdown(context.Background()), r.registry.Close(), g.Close(context.Background())))
	})
	host := r.listen()
	for away, want := range map[bool]wire.Status{false: wire.ConnectInvalid, true: wire.ConnectBusy} {
		meta.away.Store(away)
		if _, err := r.open(host).Do(nvmetest.Host{Subsystem: subsystem + "-new"}.Connect(0, wire.AnyController)); err != nvmetest.Failure(want) {
			t.Errorf("the MDS is away: %v: %v", away, err)
		}
	}
}
