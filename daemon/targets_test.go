package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func TestUnitHasTheBlocksOfItsPartitionTable(t *testing.T) {
	const iqn, nqn = "iqn.2027-01.io.curve:t", "nqn.2027-01.io.curve:t"
	for _, c := range []struct {
		target             string
		curveBS            bool
		gptAt, given, want int64
	}{
		{iqn, true, 4096, 0, 4096}, {nqn, true, 4096, 0, 4096}, {iqn, true, 512, 0, 512}, {iqn, true, 0, 0, 512}, {iqn, true, 4096, 512, 512},
		{iqn, false, 4096, 0, 4096}, {iqn, false, 512, 0, 0}, {iqn, false, 0, 0, 0}, {iqn, false, 4096, 512, 0},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			ctx := t.Context()
			must := func(_ any, err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			meta, err := mds.New(store.NewMemory(), mds.Options{})
			must(meta, err)
			chunks := memory.New()
			gw := gateway.New(meta, chunks, gateway.Options{Owner: "test"})
			all := &targets{registry: registry.New(meta, registry.Options{}), gateway: gw, curveBS: c.curveBS}
			defer func() { must(nil, errors.Join(all.registry.Close(), gw.Close(ctx), chunks.Close(), meta.Close())) }()
			must(gw.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1 << 20}))
			h, err := gw.Open(ctx, "v")
			must(h, err)
			defer h.Release()
			// A second unit is like the first, whatever the volume has by then.
			for i, given := range []int64{c.given, 0} {
				name := fmt.Sprint(c.target, i)
				must(nil, h.Write(ctx, []byte("EFI PART"), cmp.Or(c.gptAt, int64(i)*4096)))
				must(all.registry.Create(ctx, name, ""))
				u, err := all.AddUnit(ctx, &controlpb.AddUnitRequest{Target: name, Volume: "v", Number: registry.AnyNumber, LogicalBlockBytes: given})
				if err != nil || u.LogicalBlockBytes != c.want {
					t.Fatalf("unit %d is %v, %v", i, u, err)
				} else if c.target == nqn {
					break
				}
			}
		})
	}
}
