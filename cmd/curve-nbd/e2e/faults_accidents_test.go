//go:build !quick

package e2e

import (
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// accident is what befalls the data directory of a chunkserver. It leaves the server running.
type accident struct {
	name string
	do   func(f *fleet, load *faultLoad, rnd *rand.Rand, s *fleetServer)
}

var accidents = []accident{
	{"an older copy of the directory is restored", restoreOlder},
	{"a copy of the directory is started beside it", startCopy},
	{"the directory is gone", wipeDirectory},
	{"a byte flips", func(f *fleet, _ *faultLoad, rnd *rand.Rand, s *fleetServer) {
		f.harm(rnd, s, "", func(path string, size int64) error { return flipByte(path, rnd.Int64N(size)) })
	}},
	{"a byte of a chunk flips", func(f *fleet, _ *faultLoad, rnd *rand.Rand, s *fleetServer) {
		f.harm(rnd, s, "chunks", func(path string, size int64) error { return flipByte(path, rnd.Int64N(size)) })
	}},
	{"a file is cut short", func(f *fleet, _ *faultLoad, rnd *rand.Rand, s *fleetServer) {
		f.harm(rnd, s, "", func(path string, size int64) error { return os.Truncate(path, rnd.Int64N(size)) })
	}},
	{"a chunk file is deleted", func(f *fleet, _ *faultLoad, rnd *rand.Rand, s *fleetServer) {
		f.harm(rnd, s, "chunks", func(path string, _ int64) error { return os.Remove(path) })
	}},
	{"an older copy of a chunk file is restored", restoreChunk},
}

var _ = tier.Add(TestAccidents, tier.Faults)

// TestAccidents does to one data directory after the other what people and disks do, under load that
// checks all it reads. Each time, all replicas must be well again without help.
// CURVE_FAULTS_RUNS sets how many accidents.
func TestAccidents(t *testing.T) {
	t.Parallel()
	// Half of the writes have a payload for a place, and all have ends that change other places.
	f := startFleet(t, fleetOptions{copysets: 3, chunkSize: inForm[int64](0, 2<<20), requestBlocks: 24, anonymous: true, flags: []string{"--snapshot-every", "3s"}})
	g := f.serve()
	// 16 segments in the long form. They are small, since every accident is followed by a scrub of all.
	load := f.loadOn(g, "pg", f.newVolume(g, "pg", inForm(nil, []string{"--segment-size", "4M", "--chunk-size", "2M"})...))
	seed := faultSeed(t)
	rnd := rand.New(rand.NewPCG(seed, 0))
	runs := scaled(len(accidents), 40)
	if s := os.Getenv("CURVE_FAULTS_RUNS"); s != "" {
		runs, _ = strconv.Atoi(s)
	}
	var next []accident
	for run := range runs {
		if len(next) == 0 {
			next = slices.Clone(accidents)
			rnd.Shuffle(len(next), func(i, j int) { next[i], next[j] = next[j], next[i] })
		}
		s, a := f.byName()[rnd.IntN(3)], next[0]
		next = next[1:]
		begin := time.Now()
		load.meter.Mark(a.name)
		a.do(f, load, rnd, s)
		load.progress(50)
		f.awaitHealthy()
		f.scrub()
		t.Logf("%3d: %s: %s: well after %v", run+1, s.name, a.name, time.Since(begin).Round(10*time.Millisecond))
	}
	load.end()
	f.compareReplicas()
}

// scrub has all replicas look for damage that nobody has read yet, and repair it: the next accident may
// hit the good copies.
func (f *fleet) scrub() {
	f.t.Helper()
	chunks := remote.NewChunks(f.meta, remote.Options{Client: "scrub", Dial: dialAs(f.t, pki.Admin, pki.Chunkserver)})
	defer chunks.Close()
	copysets, err := f.meta.Copysets(f.t.Context())
	must(f.t, err)
	for _, c := range copysets {
		for _, server := range c.Peers {
			said := ""
			f.await(fmt.Sprintf("%v without damage on %v", c.ID, server), func(ctx context.Context) bool {
				found, err := chunks.Scrub(ctx, server, c.ID)
				well := err == nil && found.GetRepaired() == found.GetDamaged()
				if now := fmt.Sprint(found, err); !well && now != said {
					said = now
					f.t.Logf("scrub of %v on %v: %s", c.ID, server, said)
				}
				return well
			})
		}
	}
}

func (f *fleet) dataDir(s *fleetServer) string { return filepath.Join(f.dir, s.name) }

// copyDir copies a directory with its holes. If its server runs, files may vanish meanwhile.
func (f *fleet) copyDir(from, to string) {
	f.t.Helper()
	if out, err := exec.Command("cp", "-a", "--sparse=always", from, to).CombinedOutput(); err != nil && !strings.Contains(string(out), "No such file") {
		f.t.Fatalf("cp: %v\n%s", err, out)
	}
}

func restoreOlder(f *fleet, load *faultLoad, rnd *rand.Rand, s *fleetServer) {
	backup := f.dataDir(s) + ".old"
	if rnd.IntN(2) == 0 { // of a server that runs
		f.copyDir(f.dataDir(s), backup)
	} else {
		f.terminate(s)
		f.copyDir(f.dataDir(s), backup)
		f.start(s)
	}
	load.progress(200)
	f.kill(s)
	must(f.t, os.RemoveAll(f.dataDir(s)))
	must(f.t, os.Rename(backup, f.dataDir(s)))
	f.start(s)
}

func startCopy(f *fleet, load *faultLoad, _ *rand.Rand, s *fleetServer) {
	twin := f.dataDir(s) + ".copy"
	defer os.RemoveAll(twin)
	f.copyDir(f.dataDir(s), twin)
	o := cli(f.t, nil, "chunkserver", "--data-dir", twin, "--mds", f.mds.listen, "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--zone", "copy")
	if o.code == 0 || !strings.Contains(o.stderr, "alive") {
		f.t.Errorf("the copy ended with %d:\n%s", o.code, o.stderr)
	}
	select {
	case <-s.daemon.exited:
		f.t.Errorf("the original has ended:\n%s", s.daemon.said())
	default:
	}
	load.progress(100)
}

func wipeDirectory(f *fleet, _ *faultLoad, _ *rand.Rand, s *fleetServer) {
	f.kill(s)
	must(f.t, os.RemoveAll(f.dataDir(s)))
	lost := s.id
	f.start(s)
	f.await("others in the place of the lost replicas", func(ctx context.Context) bool {
		infos, err := f.meta.Servers(ctx)
		for _, info := range infos {
			if info.Address == s.advertised() {
				s.id = max(s.id, info.ID)
			}
		}
		copysets, cerr := f.meta.Copysets(ctx)
		return err == nil && cerr == nil && s.id != lost &&
			!slices.ContainsFunc(copysets, func(c backend.CopysetInfo) bool { return slices.Contains(c.Peers, lost) })
	})
}

// harm does something to a file of a server that has ended in good order: a chunk that was being written
// at a crash has no checksums to go by.
func (f *fleet) harm(rnd *rand.Rand, s *fleetServer, below string, do func(path string, size int64) error) {
	f.t.Helper()
	f.terminate(s)
	path, size := f.anyFile(rnd, filepath.Join(f.dataDir(s), below))
	f.t.Logf("%s: %s of %d bytes", s.name, strings.TrimPrefix(path, f.dir), size)
	must(f.t, do(path, size))
	f.start(s)
}

// anyFile chooses a file that is not empty.
func (f *fleet) anyFile(rnd *rand.Rand, dir string) (path string, size int64) {
	f.t.Helper()
	var all []string
	sizes := map[string]int64{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if err == nil && info.Size() > 0 {
			all = append(all, path)
			sizes[path] = info.Size()
		}
		return err
	})
	if err != nil || len(all) == 0 {
		f.t.Fatalf("files in %s: %d, %v", dir, len(all), err)
	}
	path = all[rnd.IntN(len(all))]
	return path, sizes[path]
}

func restoreChunk(f *fleet, load *faultLoad, rnd *rand.Rand, s *fleetServer) {
	f.terminate(s)
	path, _ := f.anyFile(rnd, filepath.Join(f.dataDir(s), "chunks"))
	old := filepath.Join(f.dir, "old-chunk")
	f.copyDir(path, old)
	f.start(s)
	load.progress(500)
	f.terminate(s)
	if _, err := os.Stat(path); err == nil { // it may have been deleted and made again
		must(f.t, os.Rename(old, path))
	}
	f.start(s)
}
