//go:build !quick

package e2e

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/audit"
	"github.com/opencurve/curve-nbd/testkit/faults"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestEmptySpaceCostsNothing, tier.Faults)

// TestEmptySpaceCostsNothing: a gateway has as much to do with a volume as was written to
// it, however large it is.
func TestEmptySpaceCostsNothing(t *testing.T) {
	need.Tools(t, "nbdinfo")
	parallelInShortForm(t)
	f := startFleet(t, fleetOptions{copysets: 2, streams: true})
	mds, err := faults.NewStreams(f.mds.listen)
	must(t, err)
	t.Cleanup(mds.Close)
	var calls, extents atomic.Int64
	for _, s := range f.servers {
		s.streams.Intercept(func(m faults.Message) faults.Action {
			if m.ToServer && strings.HasSuffix(m.Method, "/GetExtents") {
				extents.Add(1)
			}
			return faults.Pass
		})
	}
	mds.Intercept(func(m faults.Message) faults.Action {
		if m.ToServer {
			calls.Add(1)
		}
		return faults.Pass
	})
	for _, c := range []struct {
		name  string
		flags []string
	}{
		{"in a directory", []string{"--data-dir", t.TempDir()}},
		{"on a cluster", []string{"--mds", mds.Addr()}},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := serve(t, f.variables(), append(c.flags, "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")...)
			g.must("volume", "create", "small", "--size", "1G")
			g.writeEnds(t, "small", 1<<30)
			memory := peakMemory(t, g.cmd.Process.Pid)
			t.Run("map of 16 TiB", func(t *testing.T) {
				g.must("volume", "create", "empty", "--size", "16T")
				before := calls.Load()
				list := tool(t, "", "nbdinfo", "--map", "nbd+unix:///empty?socket="+strings.TrimPrefix(g.address("nbd"), "unix:"))
				if strings.Count(list, "\n") != 1 || !strings.Contains(list, "hole,zero") {
					t.Errorf("nbdinfo --map:\n%s", list)
				}
				// For each of nbdinfo's 4096 requests it is asked whether the gateway still owns the volume, but not about 16384 segments.
				if n := calls.Load() - before; n > 4096+500 {
					t.Errorf("the MDS was asked %d times about nothing", n)
				}
			})
			t.Run("2^32 segments", func(t *testing.T) {
				g.must("volume", "create", "wide", "--size", "256T", "--segment-size", "64K", "--chunk-size", "64K")
				g.writeEnds(t, "wide", 256<<40)
				if grown := peakMemory(t, g.cmd.Process.Pid) - memory; grown > 10<<20 {
					t.Errorf("large volumes take %d MiB more than a small one", grown>>20)
				}
			})
			t.Run("map of a striped clone", func(t *testing.T) {
				g.must("volume", "create", "striped", "--size", "128M", "--stripe-unit", "64K", "--stripe-count", "4")
				seededRuns{0: 1, 100 << 20: 2}.write(g, "striped")
				g.must("volume", "clone", "striped", "clone")
				seededRuns{50 << 20: 3}.write(g, "clone")
				list := tool(t, "", "nbdinfo", "--map", "nbd+unix:///clone?socket="+strings.TrimPrefix(g.address("nbd"), "unix:"))
				if n := extents.Load(); n > 500 || strings.Count(list, "data") != 3 {
					t.Errorf("%d questions about 8 chunks, for this:\n%s", n, list)
				}
			})
		})
	}
}

// writeEnds opens a volume and writes its first and its last block.
func (g *gateway) writeEnds(t *testing.T, volume string, size int64) {
	t.Helper()
	d := connect(t, g.opener(volume))
	for _, off := range []int64{0, size - audit.BlockBytes} {
		must(t, beginWrite(d, off).wait(t))
	}
}
