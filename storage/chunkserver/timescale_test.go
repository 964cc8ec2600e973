package chunkserver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/disk"
)

type scaledMDS struct {
	backend.Topology
	scale int
}

func (m scaledMDS) TimeScale() int { return m.scale }

func TestAStartKeepsTheScaleWithoutAnMDSAndOutwaitsAHigherOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := &dataDir{path: t.TempDir()}
		for _, start := range []struct {
			named       int
			uses, waits timing.Scale
		}{{0, 1, 0}, {4, 4, 0}, {0, 4, 0}, {2, 2, 4}, {0, 2, 0}, {1, 1, 2}} {
			k := scaleKeeper{core: &core{fs: disk.OS(), dir: dir, peers: new(peers), log: testLogger(t), opts: Options{Topology: scaledMDS{scale: start.named}}}}
			began, err := time.Now(), k.load()
			k.adopt()
			if took := time.Since(began); err != nil || k.scale != start.uses || (took >= start.waits.Copyset().Promise) != (start.waits > 0) {
				t.Errorf("%+v: scale %d after %v, %v", start, k.scale, took, err)
			}
		}
	})
}
