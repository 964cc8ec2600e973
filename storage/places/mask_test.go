//go:build !race

package places_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/places"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// endsOfAMask are the ways in which a mask ends. The chunk has one over the bytes from 3584 to 16 KiB.
var endsOfAMask = map[string]func(*history, *replica) error{
	"a write copies the place": func(h *history, r *replica) error { return h.commit(r, backend.OpWrite, 8192, 512) },
	"a write replaces it":      func(h *history, r *replica) error { return h.commit(r, backend.OpWrite, 0, places.Size) },
	"a trim gives it up":       func(h *history, r *replica) error { return h.commit(r, backend.OpTrim, 0, places.Size) },
	"the log lets go": func(_ *history, r *replica) error {
		defer time.Sleep(time.Minute)
		return r.snapshot(0)
	},
	"the log lets go, and a write follows": func(h *history, r *replica) error {
		if err := errors.Join(r.snapshot(0), r.group.SetUint64([]byte("sync"), 1)); err != nil {
			return err
		}
		return h.commit(r, backend.OpWrite, 8192, 512)
	},
}

func (h *history) commit(r *replica, kind backend.OpKind, off, length int64) error {
	h.written = append(h.written, entryOf(kind, 1, off, length, h.rnd))
	term := uint64(len(h.written) - 1)
	index, err := r.append(term, h.written[term])
	if err != nil {
		return err
	}
	h.mu.Lock()
	h.committed = append(h.committed, term)
	h.mu.Unlock()
	return r.apply(index)
}

// cutWhileAMaskEnds cuts the power at every sync while a mask ends, and checks the chunk after each cut.
func cutWhileAMaskEnds(end func(*history, *replica) error) error {
	h, fsys := &history{rnd: rand.New(rand.NewPCG(1, 3))}, crashfs.New(crashfs.Options{Unit: 512})
	r, err := openReplica(fsys, 4)
	if err != nil {
		return err
	}
	err = errors.Join(h.commit(r, backend.OpWrite, 0, 2*places.Size), h.commit(r, backend.OpTrim, 3584, 12800), r.snapshot(2))
	type cut struct {
		disk      *crashfs.FS
		committed []uint64
	}
	var mu sync.Mutex // guards cuts
	var cuts []cut
	fsys.OnCall(func(call crashfs.Call) error {
		mu.Lock()
		defer mu.Unlock()
		h.mu.Lock()
		defer h.mu.Unlock()
		for seed := uint64(0); seed < 8 && call.Op == crashfs.OpSyncData; seed++ {
			cuts = append(cuts, cut{fsys.Crash(seed), append([]uint64(nil), h.committed...)})
		}
		return nil
	})
	if err = errors.Join(err, end(h, r), r.flush(), r.close()); err != nil {
		return err
	}
	for i, c := range cuts {
		if r, err = openReplica(c.disk, 4); err != nil {
			return err
		}
		if err := errors.Join((&history{written: h.written, committed: c.committed}).replay(r), r.close()); err != nil {
			return fmt.Errorf("cut %d of %d: %w", i, len(cuts), err)
		}
	}
	return nil
}

func surviveWithMasks(t *testing.T) (err error) {
	for name, end := range endsOfAMask {
		synctest.Test(t, func(*testing.T) { err = cutWhileAMaskEnds(end) })
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

func TestTrimmedDataNeverComesBack(t *testing.T) {
	tier.SkipQuick(t)
	if err := surviveWithMasks(t); err != nil {
		t.Error(err)
	}
}
