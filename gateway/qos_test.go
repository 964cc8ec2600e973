package gateway

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

func TestSnapshotsAndNewOpensShareTheLimitOfTheVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, err := embedded.Open(t.TempDir(), embedded.Options{Log: slog.New(slog.DiscardHandler)})
		must(t, err)
		defer b.Close()
		g := New(b.Meta(), b.Chunks(), Options{Owner: "test"})
		defer g.Close(ctx)
		mustCreate(t, g, "v", mib)
		_, err = g.CreateSnapshots(ctx, []string{"v@s"})
		must(t, err)
		_, err = g.SetQoS(ctx, "v", backend.QoS{IOPS: 1})
		must(t, err)
		began := time.Now()
		for _, name := range []string{"v", "v@s", "v", "v@s"} {
			h := mustOpen(t, g, name)
			must(t, serve(h, backend.OpRead, 0, make([]byte, 4096)))
			h.Release()
		}
		if took := time.Since(began); took < 3*time.Second || took > 4*time.Second {
			t.Errorf("4 reads at one a second took %v", took)
		}
	})
}
