//go:build !quick

package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestAbsenceCostsWhatWasMissed, tier.Faults)

// TestAbsenceCostsWhatWasMissed lets a chunkserver be away while 1 % of the data changes, and then while the
// cluster is saturated. With CURVE_FAULTS_SCALE=5 the first absence lasts 10 minutes.
func TestAbsenceCostsWhatWasMissed(t *testing.T) {
	parallelInShortForm(t)
	if longFaults {
		t.Setenv("TMPDIR", "/var/tmp") // three replicas do not fit into memory
	}
	size := inForm[int64](512<<20, 4<<30)
	f := startFleet(t, fleetOptions{copysets: 3, anonymous: true})
	g := f.serve()
	g.must("volume", "create", "v", "--size", fmt.Sprint(size))
	conn, data := g.open("v"), make([]byte, 1<<20)
	write := func(ctx context.Context, off, length int64) error {
		return conn.Write(ctx, data[rand.Int64N(int64(len(data))-length+1):][:length], uint64(off), 0)
	}
	for i := range data {
		data[i] = byte(rand.Uint32())
	}
	for off := int64(0); off < size; off += 1 << 20 {
		must(t, write(t.Context(), off, 1<<20))
	}
	f.awaitQuiet()
	servers := f.byName()
	away := servers[2]
	g.must("chunkserver", "maintain", fmt.Sprint("cs", uint32(away.id)), "--for", "2h", "--mds", f.mds.listen)
	f.gatherAt(servers[0])

	// Writes of 64 KiB make the others drop their logs. The leader changes, and then restarts.
	f.terminate(away)
	const steps = 3
	for step := range steps {
		for changed := int64(0); changed < size/100/steps; {
			length := int64(4096)
			if rand.IntN(16) == 0 {
				length = 64 << 10
			}
			must(t, write(t.Context(), rand.Int64N(size/length)*length, length))
			changed += length
		}
		time.Sleep(scaled(36*time.Second, 2*time.Minute) / steps) // the fault itself
		switch step {
		case 0:
			f.gatherAt(servers[1])
		case 1:
			f.kill(servers[1])
			f.start(servers[1])
		case 2:
			f.gatherAt(servers[1]) // the source of the catch-up has chunks that were dirty at a crash
		}
	}
	before := []int64{bytesRead(t, servers[0]), bytesRead(t, servers[1]), 0}
	f.start(away)
	f.awaitQuiet()
	if !away.daemon.says("caught up") {
		t.Fatal("the log was enough, so the test shows nothing")
	}
	for i, s := range servers {
		read := bytesRead(t, s) - before[i]
		t.Logf("%s has read %d MiB, %.1f %% of the data", s.name, read>>20, 100*float64(read)/float64(size))
		if read > size/20+inForm[int64](logAtStart, 0) {
			t.Errorf("%s has read more than 5 %% of the data", s.name)
		}
	}

	f.kill(away)
	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	for i := range 68 {
		length := int64(4096)
		if i < 4 {
			length = 1 << 20
		}
		load.Go(func() {
			for ctx.Err() == nil {
				if err := write(t.Context(), rand.Int64N(size/length)*length, length); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	end := sync.OnceFunc(func() { stop(); load.Wait() })
	defer end()
	time.Sleep(inForm(10*time.Second, 30*time.Second)) // the fault itself
	f.start(away)
	t.Logf("under a saturating load, the catch-up took %v, in %d rounds", f.awaitInStep(away), strings.Count(away.daemon.said(), "caught up"))
	end()
	f.compareReplicas()
}

// logAtStart is what a start may read of a log that holds next to nothing. It counts only beside little data.
const logAtStart = 64 << 20

// bytesRead returns what a server has read from files and sockets since its start.
func bytesRead(t *testing.T, s *fleetServer) (n int64) {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", s.daemon.cmd.Process.Pid))
	must(t, err)
	_, err = fmt.Sscanf(string(text), "rchar: %d", &n)
	must(t, err)
	return n
}

// awaitInStep returns how long it takes until the replicas of a server follow their leaders for 10 s on end.
func (f *fleet) awaitInStep(s *fleetServer) time.Duration {
	f.t.Helper()
	began, since := time.Now(), time.Now()
	aims := map[backend.CopysetID]uint64{}
	for ; time.Since(since) < 10*time.Second; time.Sleep(2 * reportEvery) {
		if time.Since(began) > 10*time.Minute {
			f.t.Fatalf("%s does not catch up\n%s", s.name, f.describe())
		}
		infos, err := f.meta.Copysets(f.t.Context())
		must(f.t, err)
		for _, info := range infos {
			if r := info.Replicas[s.id]; r.State != backend.ReplicaOK || aims[info.ID] == 0 || r.Applied < aims[info.ID] {
				since = time.Now()
			}
			aims[info.ID] = info.Replicas[info.Leader].Applied
		}
	}
	return since.Sub(began)
}
