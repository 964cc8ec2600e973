//go:build !quick

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestAccidentsOfMDS, tier.Faults)

// TestAccidentsOfMDS is TestAccidents for the directories of three MDS. Each is well again by itself, or ends
// and says what helps. No volume is lost, and an open one notices nothing.
func TestAccidentsOfMDS(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--mds", "3", "--copysets", "1")
	g := c.serve()
	load := g.startLoad("busy")
	files := &fleet{t: t}
	rnd := rand.New(rand.NewPCG(faultSeed(t), 0))
	harms := []func(dir, older string) (what string, err error){
		func(dir, older string) (string, error) {
			err := os.RemoveAll(dir)
			files.copyDir(older, dir)
			return "an older copy is restored", err
		},
		func(dir, _ string) (string, error) { return "the directory is gone", os.RemoveAll(dir) },
		func(dir, _ string) (string, error) {
			path, size := files.anyFile(rnd, dir)
			at := rnd.Int64N(min(size, usedOfMDSFile))
			return fmt.Sprintf("byte %d of %s flips", at, path), flipByte(path, at)
		},
		func(dir, _ string) (string, error) {
			path, size := files.anyFile(rnd, dir)
			at := rnd.Int64N(min(size, usedOfMDSFile))
			return fmt.Sprintf("%s is cut at %d", path, at), os.Truncate(path, at)
		},
		func(dir, _ string) (string, error) {
			path, _ := files.anyFile(rnd, dir)
			return path + " is deleted", os.Remove(path)
		},
	}
	for run := range scaled(len(harms), 15) {
		i := rnd.IntN(3)
		name, older := fmt.Sprint("mds", i+1), t.TempDir()+"/older"
		id := c.awaitHealthy().MDS[i].ID
		files.copyDir(c.Path(name), older)
		g.eventually("a volume is created", func() bool {
			code := g.cli("volume", "create", fmt.Sprint("made", run), "--size", "1G").code
			return code == 0 || code == exitExists
		})
		c.kill(name)
		what, err := harms[run%len(harms)](c.Path(name), older)
		must(t, err)
		t.Logf("%2d: %s: %s", run+1, id, what)
		if o := c.cli("cluster", "start", name); o.code != 0 {
			if !strings.Contains(o.stderr, "mds remove") {
				t.Errorf("it does not say what helps: %s", o.stderr)
			}
			c.replaceMDS(g, name, id)
		}
		id = c.awaitHealthy().MDS[i].ID
		g.eventually("it leads, and has all volumes", func() bool {
			return c.cli("mds", "transfer", id).code == 0 && strings.Count(g.cli("volume", "list").stdout, "made") == run+1
		})
		must(t, os.RemoveAll(older))
	}
	load.end()
	load.verify(g)
}

// usedOfMDSFile is about how many bytes are in use at the beginning of its files. The rest is reserved.
const usedOfMDSFile = 32 << 10

// replaceMDS has an empty directory take the place of an MDS that does not run.
func (c *cluster) replaceMDS(g *gateway, name, id string) {
	c.t.Helper()
	g.eventually("it is removed", func() bool {
		code := c.cli("mds", "remove", id).code
		return code == 0 || code == exitNotFound
	})
	must(c.t, os.RemoveAll(c.Path(name)))
	c.must("cluster", "start", name)
}
