package vhosttable

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/mds"
	"github.com/opencurve/curve-nbd/backend/mds/store"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/vhost"
)

func TestSocketOutlivesMetadataThatLackIt(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	meta, err := mds.New(store.NewMemory(), mds.Options{})
	must(meta, err)
	gw := gateway.New(meta, memory.New(), gateway.Options{Owner: "test"})
	start := func() *Table {
		return Open(ctx, Options{Gateway: gw, Server: vhost.NewServer(gw, vhost.Options{}), Meta: meta, Dir: dir, Log: slog.Default()}, nil)
	}
	table := start()
	must(gw.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1 << 20}))
	must(table.AddVhostSocket(ctx, &controlpb.VhostSocket{Volume: "v", Shared: true}))

	must(nil, table.store(ctx, "v", nil))
	must(nil, table.recordMissing(ctx))

	must(nil, table.opts.Server.Shutdown(ctx))
	table = start()
	if r, _ := table.get("v"); r.socket == nil || !r.Shared {
		t.Errorf("after a restart, the socket is %+v", r)
	}
	must(nil, errors.Join(table.opts.Server.Shutdown(ctx), gw.Close(ctx), meta.Close()))
}
