//go:build !race

package places_test

import (
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/places"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// A write that finds no space for the map leaves a header that announces one. If the replay after a restart trusted it,
// the next flush would need the space, and a flush that fails ends the chunkserver.
func TestFullDiskRefusesTheFirstLargeWriteOfAChunkAgainAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		h, fsys := &history{rnd: rand.New(rand.NewPCG(1, 4))}, crashfs.New(crashfs.Options{Unit: 4096})
		r, err := openReplica(fsys, 4)
		must(err)
		must(errors.Join(h.commit(r, backend.OpWrite, 0, 4096), r.flush()))
		h.written, h.committed = append(h.written, entryOf(backend.OpWrite, 1, places.Size, places.Size, h.rnd)), append(h.committed, 1)
		large, err := r.append(1, h.written[1])
		must(err)
		fsys.SetFree(0)
		if err := r.apply(large); !errors.Is(err, backend.ErrNoSpace) {
			t.Errorf("the write on a full disk: %v, want no space", err)
		}
		fsys = fsys.Kill()
		_ = r.close() // its disk is gone

		r, err = openReplica(fsys, 4)
		must(err)
		defer func() { must(r.close()) }()
		fsys.SetFree(0)
		if err := r.apply(large); !errors.Is(err, backend.ErrNoSpace) {
			t.Errorf("its replay on a full disk: %v, want no space", err)
		}
		if err := r.flush(); err != nil {
			t.Errorf("a flush on the full disk: %v", err)
		}
		fsys.SetFree(-1)
		must(errors.Join(r.apply(large), r.flush(), h.compare(r)))
	})
}
