package mds

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func TestEachTakeoverAndExpiryIsToldOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ok := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		var told []string
		ctx := t.Context()
		m, err := New(store.NewMemory(), Options{LeaseTTL: time.Second, TakenOver: func(volume, from, to string) { told = append(told, volume+" "+from+">"+to) }})
		ok(m, err)
		defer m.Close()
		ok(m.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1 << 20}))
		ok(m.OpenVolume(ctx, "v", "borrower", backend.OpenBackground))
		ok(m.OpenVolume(ctx, "v", "a", backend.OpenExclusive))
		ok(m.OpenVolume(ctx, "v", "a", backend.OpenExclusive))
		if _, err := m.OpenVolume(ctx, "v", "refused", backend.OpenExclusive); err == nil {
			t.Fatal("an open volume was opened")
		}
		for range 2 {
			ok(m.OpenVolume(WithRequest(ctx, store.RequestID{1}), "v", "b", backend.OpenTakeOver))
		}
		ok(m.OpenVolume(ctx, "v", "c", backend.OpenMove))
		time.Sleep(time.Minute)
		lease, err := m.OpenVolume(ctx, "v", "d", backend.OpenExclusive)
		ok(lease, err)
		ok(nil, m.CloseVolume(ctx, lease.Volume.ID, lease.Epoch))
		ok(m.OpenVolume(ctx, "v", "e", backend.OpenExclusive))
		if want := []string{"v a>b", "v b>c", "v c>d"}; !slices.Equal(told, want) {
			t.Errorf("takeovers are %q, want %q", told, want)
		}

		time.Sleep(time.Minute)
		ok(m.RemoveVolume(ctx, "v"))
		expired := make(chan string, 2)
		m.StartPurger(PurgeOptions{
			Keep: time.Hour, Expired: func(v backend.VolumeInfo) { expired <- v.Name },
			Delete: func(context.Context, backend.VolumeID, []backend.ChunkRef) error { return nil },
		})
		time.Sleep(59 * time.Minute)
		if len(expired) > 0 {
			t.Error("the volume has expired early")
		}
		time.Sleep(2 * time.Hour)
		if len(expired) != 1 || <-expired != "v" {
			t.Error("the expiry was not told once")
		}
	})
}
