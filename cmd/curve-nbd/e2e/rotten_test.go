//go:build !quick

package e2e

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// rot changes a byte of each block with that content in the files of a server that does not run.
func (f *fleet) rot(s *fleetServer, block []byte) {
	f.t.Helper()
	rotBlock(f.t, f.dataDir(s), block)
}

// A block that is damaged on all replicas is an error, not a wait, and an alarm until it is written anew.
func TestBlockThatIsDamagedOnAllReplicas(t *testing.T) {
	t.Parallel()
	f := startFleet(t, fleetOptions{copysets: 1})
	g := f.serve()
	g.must("volume", "create", "v", "--size", "64M")
	conn := g.open("v")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	block := bytes.Repeat([]byte("precious"), 512)
	must(t, conn.Write(ctx, block, 8192, 0))
	f.awaitQuiet()
	chunks := remote.NewChunks(f.meta, remote.Options{Client: "test", Dial: dialAs(t, pki.Admin, pki.Chunkserver)})
	defer chunks.Close()
	for _, s := range f.byName() { // else a start writes the block again, from the log
		f.await("a raft snapshot", func(ctx context.Context) bool { return chunks.Snapshot(ctx, s.id, 1) == nil })
	}
	for _, s := range f.byName() {
		f.terminate(s)
		f.rot(s, block)
	}
	f.start(f.byName()...)
	got := make([]byte, len(block))
	if err := conn.Read(ctx, got, 8192, 0); !errors.Is(err, backend.ErrIO) {
		t.Errorf("read: %v, expected EIO", err)
	}
	if err := conn.Read(ctx, got, 0, 0); err != nil {
		t.Errorf("read of another block: %v", err)
	}
	status := func(what string, ok func(o outcome) bool) {
		t.Helper()
		o := cli(t, nil, "cluster", "status", "--mds", f.mds.listen)
		for deadline := time.Now().Add(testTimeout); !ok(o) && time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
			o = cli(t, nil, "cluster", "status", "--mds", f.mds.listen)
		}
		if !ok(o) {
			t.Errorf("%s: cluster status ended with %d:\n%s%s", what, o.code, o.stdout, o.stderr)
		}
	}
	status("damaged", func(o outcome) bool {
		return o.code == 7 && strings.Contains(o.stdout+o.stderr, "data is damaged on all replicas") &&
			strings.Contains(o.stdout, "4096 bytes at offset 8192 of volume v")
	})
	if err := errors.Join(conn.Write(ctx, block, 8192, 0), conn.Read(ctx, got, 8192, 0)); err != nil || !bytes.Equal(got, block) {
		t.Errorf("written anew: %v, equal %v", err, bytes.Equal(got, block))
	}
	status("written anew", func(o outcome) bool { return o.code == 0 })
}

func TestScrubMendsAChunkThatWasDirtyAtACrash(t *testing.T) {
	t.Parallel()
	f := startFleet(t, fleetOptions{copysets: 1, flags: []string{"--scrub-every", "5s", "--http-listen", "127.0.0.1:0"}})
	g := f.serve()
	g.must("volume", "create", "v", "--size", "64M")
	conn := g.open("v")
	block := bytes.Repeat([]byte("precious"), 512)
	write := func(p []byte, off uint64) {
		must(t, conn.Write(t.Context(), p, off, 0))
	}
	victim := f.follower(1)
	awaitStored := func(what string, p []byte) {
		f.await(what, func(context.Context) bool {
			files, _ := filepath.Glob(filepath.Join(f.dataDir(victim), "chunks", "*", "*"))
			return slices.ContainsFunc(files, func(path string) bool {
				data, _ := os.ReadFile(path)
				return bytes.Contains(data, p)
			})
		})
	}
	write(block, 8192)
	awaitStored("the block", block)
	chunks := remote.NewChunks(f.meta, remote.Options{Client: "test", Dial: dialAs(t, pki.Admin, pki.Chunkserver)})
	defer chunks.Close()
	f.await("a raft snapshot", func(ctx context.Context) bool { return chunks.Snapshot(ctx, victim.id, 1) == nil })
	other := bytes.Repeat([]byte("it is dirty now."), 256)
	write(other, 0)
	awaitStored("another block", other)
	f.kill(victim)
	f.rot(victim, block)
	f.start(victim)
	awaitStored("the block to be mended", block)
	repaired := regexp.MustCompile(`scrubbed_chunks_total\{found="repaired"\} [1-9]`) // two comparisons may find it at once
	f.await("it to be counted", func(context.Context) bool {
		return slices.ContainsFunc(f.byName(), func(s *fleetServer) bool {
			_, metrics := s.daemon.get("/metrics")
			return repaired.MatchString(metrics)
		})
	})
}

var _ = tier.Add(TestRollbackToADamagedSnapshotHasAWayOut, tier.Faults)

// Only a flattened clone is rolled back by a copy, which reads the snapshot.
func TestRollbackToADamagedSnapshotHasAWayOut(t *testing.T) {
	t.Parallel()
	files, alone := &fleet{t: t, dir: t.TempDir()}, &fleetServer{name: "data"}
	start := func() *gateway {
		return serve(t, nil, "--data-dir", files.dataDir(alone), "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
	}
	g := start()
	g.mustAll("volume create source --size 64M", "volume clone source v")
	g.brieflyOpen("v", func(v marked) { v.write(0, 1) })
	g.mustAll("volume snapshot create v@old", "volume flatten v")
	g.brieflyOpen("v", func(v marked) { v.write(0, 2) })
	g.stop()
	files.rot(alone, bytes.Repeat([]byte{1}, 4096))

	g = start()
	fails := func(command, want string) (rest string) {
		g.eventually(command+" does not say "+want, func() (found bool) { // the last task may still have the volume
			_, rest, found = strings.Cut(g.cli(strings.Fields(command)...).stderr, want)
			return found
		})
		return rest
	}
	fails("volume snapshot rollback v@old --discard", "repeat it without --discard")
	fails("volume snapshot rm v@old", "last snapshot")
	advice, _, _ := strings.Cut(fails("volume snapshot rollback v@old", "half rolled back: `"), "`")
	g.eventually("the advice fails", func() bool { return g.cli(strings.Fields(advice)...).code == 0 })
	marked{g.open("v"), t}.want(0, 2)
}
