package volume

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// On a full disk a write waits for a replica with space, but not longer than its client.
func TestWriteOnAFullDiskFailsOnceNobodyWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replicas := &barredReplicas{answer: func(*backend.Op) error { return backend.ErrNoSpace }}
		v := openOn(t, replicas, Options{})
		wanted, cancel := context.WithCancel(ctx)
		defer cancel()
		var requests []*Request
		for i := range 3 {
			r := &Request{Op: backend.OpWrite, Off: int64(i) * 4096, Len: 4096, Data: make([]byte, 4096), Done: make(signal, 1), Wanted: wanted}
			v.Submit(r)
			requests = append(requests, r)
		}
		time.Sleep(route.SpaceTimeout - time.Second)
		if n, _ := v.Queued(); n != 3 {
			t.Errorf("%d writes wait, want 3", n)
		}
		cancel()
		for _, r := range requests {
			<-r.Done.(signal)
			if !errors.Is(r.Err, backend.ErrNoSpace) {
				t.Errorf("%v, want ErrNoSpace", r.Err)
			}
		}
	})
}

// If all replicas are full, clients hear it, and later ones soon.
func TestWritesFailWhereNoReplicaHasSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		replicas := &barredReplicas{answer: func(*backend.Op) error {
			if full.Load() {
				return backend.ErrNoSpace
			}
			return nil
		}}
		v := openOn(t, replicas, Options{})
		write := func() (time.Duration, error) {
			began := time.Now()
			r := &Request{Op: backend.OpWrite, Len: 4096, Data: make([]byte, 4096), Done: make(signal, 1)}
			v.Submit(r)
			<-r.Done.(signal)
			return time.Since(began), r.Err
		}
		for range 2 {
			full.Store(true)
			if took, err := write(); !errors.Is(err, backend.ErrNoSpace) || took < route.SpaceTimeout || took > route.SpaceTimeout+5*time.Second {
				t.Errorf("the first write: %v after %v", err, took)
			}
			if took, err := write(); !errors.Is(err, backend.ErrNoSpace) || took > route.SpaceTry+2*time.Second {
				t.Errorf("the next write: %v after %v", err, took)
			}
			full.Store(false)
			if _, err := write(); err != nil {
				t.Errorf("there is space again, and: %v", err)
			}
		}
	})
}
