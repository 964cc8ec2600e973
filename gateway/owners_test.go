package gateway

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestAnExpiredLeaseHasNoOwner(t *testing.T) {
	hosts := newHosts(t)
	want := func(owner string) {
		t.Helper()
		for _, g := range []*Gateway{hosts.a, hosts.b} {
			v, err := g.Volume(ctx, "v")
			all, listErr := g.Volumes(ctx, "")
			if err != nil || listErr != nil || v.Owner != owner || all[0].Owner != owner {
				t.Errorf("gateway %s says %q and %+v (%v, %v), want the owner %q", g.opts.Owner, v.Owner, all, err, listErr, owner)
			}
		}
	}
	// An earlier process of gateway a has opened the volume, and died.
	if _, err := hosts.meta.OpenVolume(ctx, "v", "a", backend.OpenExclusive); err != nil {
		t.Fatal(err)
	}
	want("a")
	hosts.later.Store(int64(leaseTTL + time.Second))
	want("")
	h := openVM(t, hosts.a)
	defer h.Release()
	write(t, h, 0, 1)
	want("a")
}

func TestAGatewayKnowsThatItHasAVolumeThoughItsLeaseHasExpired(t *testing.T) {
	hosts := newHosts(t)
	h := openVM(t, hosts.a)
	defer h.Release()
	write(t, h, 0, 1)
	hosts.later.Store(int64(leaseTTL + time.Second))
	if owner := hosts.owner(t); owner != "a" {
		t.Errorf("the owner is %q", owner)
	}
}
