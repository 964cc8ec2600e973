package vhosttable

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/vhost"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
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

// newTable returns a table of a gateway with the volume "v", and a function that checks a result.
func newTable(t *testing.T) (*Table, func(any, error)) {
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	meta, err := mds.New(store.NewMemory(), mds.Options{})
	must(meta, err)
	ctx, gw := context.Background(), gateway.New(meta, memory.New(), gateway.Options{Owner: "test"})
	o := Options{Gateway: gw, Server: vhost.NewServer(gw, vhost.Options{}), Meta: meta, Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	t.Cleanup(func() { must(nil, errors.Join(o.Server.Shutdown(ctx), gw.Close(ctx), meta.Close())) })
	must(gw.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1 << 20}))
	return Open(ctx, o, nil), must
}

func TestOnlyANewDiskFollowsTheGPT(t *testing.T) {
	table, must := newTable(t)
	ctx := t.Context()
	want := func(size int64) {
		t.Helper()
		described, err := table.GetVhostDisk(ctx, &controlpb.GetVhostDiskRequest{Volume: "v"})
		must(nil, err)
		added, err := table.AddVhostSocket(ctx, &controlpb.VhostSocket{Volume: "v"})
		must(nil, err)
		if described.BlockBytes != size || added.BlockBytes != size {
			t.Errorf("the blocks have %d and %d bytes, want %d", described.BlockBytes, added.BlockBytes, size)
		}
	}
	want(512)
	h, err := table.opts.Gateway.Open(ctx, "v")
	must(h, err)
	defer h.Release()
	must(nil, h.Write(ctx, []byte("EFI PART"), 4096))
	want(512)
	must(table.RemoveVhostSocket(ctx, &controlpb.RemoveVhostSocketRequest{Volume: "v"}))
	want(4096)
}

type awayMeta struct{ backend.Meta }

func (awayMeta) Records(context.Context, string) ([]backend.Record, error) {
	return nil, backend.ErrUnreachable
}

func TestHandedGuestWaitsForTheMetadata(t *testing.T) {
	old, must := newTable(t)
	ctx := t.Context()
	socket, err := old.AddVhostSocket(ctx, &controlpb.VhostSocket{Volume: "v"})
	must(socket, err)
	g, err := vhosttest.NewGuest(vhosttest.Options{})
	must(g, err)
	defer g.Close()
	must(nil, g.Connect(socket.Path))
	handed, err := old.opts.Server.HandOver(ctx)
	must(handed, err)

	o := old.opts
	o.Server, o.Meta = vhost.NewServer(o.Gateway, vhost.Options{}), awayMeta{o.Meta}
	defer func() { must(nil, o.Server.Shutdown(ctx)) }()
	table := Open(ctx, o, handed)
	handed[0].Close()
	table.opts.Meta = old.opts.Meta
	must(nil, table.restore(ctx))
	must(nil, g.Sync())
}

// serves says whether a guest gets a disk at the socket of "v".
func serves(t *testing.T, table *Table) bool {
	g, err := vhosttest.NewGuest(vhosttest.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	_ = g.Connect(entry{Volume: "v"}.pathIn(table.opts.Dir))
	config, _ := g.Config()
	return config.Sectors != 0
}

func TestSocketServesNoLaterVolumeOfItsName(t *testing.T) {
	for _, storedWithID := range []bool{true, false} {
		table, must := newTable(t)
		ctx, gw := t.Context(), table.opts.Gateway
		restart := func() {
			must(nil, table.opts.Server.Shutdown(ctx))
			table = Open(ctx, table.opts, nil)
		}
		if storedWithID {
			must(table.AddVhostSocket(ctx, &controlpb.VhostSocket{Volume: "v"}))
		} else {
			must(nil, table.store(ctx, "v", []byte(`{"format":1,"volume":"v","block_size":512}`)))
			restart()
		}
		must(gw.RenameVolume(ctx, "v", "old"))
		must(gw.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1 << 20}))
		restart()
		disk, err := table.GetVhostDisk(ctx, &controlpb.GetVhostDiskRequest{Volume: "v"})
		must(nil, err)
		list, err := table.ListVhostSockets(ctx, nil)
		must(nil, err)
		_, err = table.AddVhostSocket(ctx, &controlpb.VhostSocket{Volume: "v"})
		if serves(t, table) || disk.Path != "" || list.Sockets[0].Problem == "" || !errors.Is(err, backend.ErrExists) {
			t.Errorf("the socket passes for that of the next volume: %v, %v, %v", disk, list, err)
		}
		must(gw.RemoveVolume(ctx, "v", false))
		must(gw.RenameVolume(ctx, "old", "v"))
		if !serves(t, table) {
			t.Error("the socket does not serve its own volume, which has its name again")
		}
	}
}
