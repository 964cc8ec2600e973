package mds_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// lateAnswers returns from a transaction only a moment after others can see it.
type lateAnswers struct{ store.Store }

func (s lateAnswers) Update(ctx context.Context, change func(store.Txn) error) error {
	defer time.Sleep(time.Millisecond)
	return s.Store.Update(ctx, change)
}

func TestOnlyOneOfTwoSimultaneousOpensSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMDS(t, lateAnswers{store.NewMemory()}, mds.Options{Log: quiet, LeaseTTL: time.Second})
		if _, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 1 << 30}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // past the grace period of a new MDS
		results := make(chan error)
		for _, owner := range []string{"a", "b"} {
			go func() {
				_, err := m.OpenVolume(t.Context(), "v", owner, backend.OpenExclusive)
				results <- err
			}()
		}
		if a, b := <-results, <-results; (a == nil) == (b == nil) || !errors.Is(errors.Join(a, b), backend.ErrBusy) {
			t.Errorf("they end with %v and %v", a, b)
		}
	})
}
