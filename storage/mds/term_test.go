package mds_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// termStore is a store during one term of office: Close ends the term, not the store.
type termStore struct {
	store.Store
	over atomic.Bool
}

func (s *termStore) View(ctx context.Context, fn func(store.Txn) error) error {
	if s.over.Load() {
		return backend.ErrClosed
	}
	return s.Store.View(ctx, fn)
}

func (s *termStore) Update(ctx context.Context, fn func(store.Txn) error) error {
	if s.over.Load() {
		return backend.ErrClosed
	}
	return s.Store.Update(ctx, fn)
}

func (s *termStore) Close() error {
	s.over.Store(true)
	return nil
}

// TestEachTermBeginsWithWhatIsStored has one MDS after another on the same store. What is
// stored stays; what the last MDS knew from renewals and heartbeats is gone, and so are its
// goroutines, or synctest would fail.
func TestEachTermBeginsWithWhatIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := store.NewMemory()
		begin := func() *mds.MDS {
			m := newMDS(t, &termStore{Store: db}, mds.Options{LeaseTTL: leaseTTL, Log: quiet, Cluster: &cluster.Options{}})
			m.StartPurger(mds.PurgeOptions{Delete: func(context.Context, backend.VolumeID, []backend.ChunkRef) error { return nil }})
			return m
		}
		states := func(m *mds.MDS) (states string) {
			servers, err := m.Servers(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for _, s := range servers {
				states += fmt.Sprintf("%d:%s ", s.ID, s.State)
			}
			return states
		}
		once := mds.WithRequest(t.Context(), store.RequestID{1})

		first := begin()
		server, err := first.Register(t.Context(), backend.ServerInfo{UUID: "u", Address: "h:1", PeerAddress: "h:2"})
		if err != nil {
			t.Fatal(err)
		}
		if err := first.CreateCopysets(t.Context(), 1, 1); err != nil {
			t.Fatal(err)
		}
		if _, err := first.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 1 << 30}); err != nil {
			t.Fatal(err)
		}
		lease, err := first.OpenVolume(once, "v", "gateway", backend.OpenExclusive)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(leaseTTL - 1)
		if err := first.Close(); err != nil {
			t.Fatal(err)
		}

		second := begin()
		for name, err := range map[string]error{
			"Volume":    errorOf(first.Volume(t.Context(), "v")),
			"Servers":   errorOf(first.Servers(t.Context())),
			"Heartbeat": errorOf(first.Heartbeat(t.Context(), backend.Report{Server: server.ID, UUID: "u"})),
			"Renew":     errorOf(first.Renew(t.Context(), []backend.Open{{Volume: lease.Volume.ID, Epoch: lease.Epoch}})),
		} {
			if !errors.Is(err, backend.ErrClosed) {
				t.Errorf("%s of the last term's MDS: %v, want ErrClosed", name, err)
			}
		}
		if got := states(second); got != "1:unstable " {
			t.Errorf("servers %s before they have reported, want them unstable", got)
		}
		if c, err := second.Copyset(t.Context(), 1); err != nil || len(c.Peers) != 1 {
			t.Errorf("copyset %+v, %v", c, err)
		}
		if again, err := second.OpenVolume(once, "v", "gateway", backend.OpenExclusive); err != nil || again.Epoch != lease.Epoch || again.Session != lease.Session {
			t.Errorf("open repeated in the next term: %+v, %v, want %+v", again, err, lease)
		}
		if err := second.Close(); err != nil {
			t.Fatal(err)
		}

		// The gateway is silent from now on: it keeps the volume for the grace period.
		third := begin()
		time.Sleep(leaseTTL - 1)
		if _, err := third.OpenVolume(t.Context(), "v", "other", backend.OpenExclusive); !errors.Is(err, backend.ErrBusy) {
			t.Errorf("open by another within the grace period: %v, want ErrBusy", err)
		}
		time.Sleep(time.Nanosecond)
		if _, err := third.OpenVolume(t.Context(), "v", "other", backend.OpenExclusive); err != nil {
			t.Errorf("open by another after it: %v", err)
		}
		if err := third.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

func errorOf[T any](_ T, err error) error { return err }
