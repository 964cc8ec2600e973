package copyset

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

var _ = tier.Add(TestAcknowledgedWritesSurviveAPowerCutOfAll, tier.Faults)

// The power of all three machines is cut at once, while writes, raft snapshots and a
// leader change are under way. Every acknowledged write must be there afterwards, and
// the replicas must be the same.
func TestAcknowledgedWritesSurviveAPowerCutOfAll(t *testing.T) {
	rounds := 6
	if tier.LongFaults() {
		rounds = 120
	}
	for round := range rounds {
		t.Run(fmt.Sprintf("seed %d", round), virtual.Test(func(t *testing.T) { powerCutRound(t, uint64(round)) }))
	}
}

// runBytes is no multiple of anything: writers share sectors and checksum blocks.
const runBytes = 200

// run is runBytes of the workload, owned by one writer, who writes ever higher versions
// to them.
type run struct {
	mu               sync.Mutex
	acked, submitted byte
	chunk            backend.ChunkID
	off              int64
}

func powerCutRound(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 1))
	disks := map[backend.ServerID]*crashfs.FS{}
	// power is taken by every change of a disk, so that it can be cut at one moment
	// for all: nothing that was made possible by a change after the cut of one disk
	// may reach another before its own.
	var power sync.RWMutex
	// All logs but one are slow, a follower's or the leader's: entries are durable there long
	// before they are on a majority.
	var fast atomic.Uint32
	for id := range backend.ServerID(3) {
		fs := crashfs.New(crashfs.Options{})
		fs.OnCall(func(c crashfs.Call) error {
			if c.Op == crashfs.OpSyncData && fast.Load() != 0 && fast.Load() != uint32(id+1) && strings.Contains(c.Path, "/log/") {
				time.Sleep(8 * time.Millisecond)
			}
			power.RLock()
			defer power.RUnlock()
			return nil
		})
		disks[id+1] = fs
	}
	g := &rig{t: t, members: make(map[backend.ServerID]*member), leaders: make(map[backend.ServerID]uint64)}
	g.replicated = true
	g.tune = func(o *Options) {
		o.TrailingLogs, o.Mended = 4, func() { t.Error("a replica reports damage, but only the power was cut") }
	}
	found := []backend.ServerID{1, 2, 3}
	for _, id := range found {
		m := g.add(id)
		m.dir, m.fs = "/data", disks[id]
	}
	for _, m := range g.members {
		g.start(m, found)
	}
	stopAll := func() {
		for id := range g.members {
			g.stop(id)
		}
	}
	defer func() { stopAll() }()

	quickest := []func() *member{g.follower, g.leader}[seed%2]
	fast.Store(uint32(quickest().id))
	const writers, runs = 4, 6
	var all []*run
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for w := range writers {
		var own []*run
		for i := range runs {
			own = append(own, &run{chunk: backend.ChunkID(i % 3), off: int64(w*runs+i) * 512})
		}
		all = append(all, own...)
		c := &client{g: g, epoch: 1, session: backend.SessionID(w + 1)}
		wg.Go(func() { writeRuns(c, own, stop) })
	}
	for range 2 + rng.IntN(3) {
		g.until("writes went on", func() bool { return ackedSum(all) > 0 && rng.IntN(20) == 0 })
		for _, m := range g.members {
			if err := m.replica.Load().Snapshot(); err != nil {
				t.Logf("snapshot: %v", err)
			}
		}
		if rng.IntN(2) == 0 {
			_ = g.leader().replica.Load().TransferLeadership(t.Context(), 0)
		}
	}
	fast.Store(uint32(quickest().id))
	before := ackedSum(all)
	g.until("more writes", func() bool { return ackedSum(all) > min(before+2*writers, 240*len(all)) })
	power.Lock()
	want := make([]byte, len(all))
	for i, s := range all {
		s.mu.Lock()
		want[i] = s.acked
		s.mu.Unlock()
	}
	after := map[backend.ServerID]*crashfs.FS{}
	for id, fs := range disks {
		after[id] = fs.Crash(rng.Uint64())
	}
	power.Unlock()
	close(stop)
	wg.Wait()
	stopAll()
	// The slow ones are a majority, and elect one of them. But one whose last write was torn may need the fast one first.
	late := g.members[backend.ServerID(fast.Load())]
	for id, m := range g.members {
		m.fs = after[id]
		if m != late {
			g.start(m, nil)
		}
	}
	g.until("the slow ones elect a leader, or say that they wait for the fast one", func() bool {
		for _, m := range g.members {
			r := m.replica.Load()
			if r != nil && (r.lead.Load() != nil || waitsOnlyFor(r, late.id)) {
				return true
			}
		}
		return false
	})
	g.start(late, nil)
	c := g.client(2)
	for i, s := range all {
		s.mu.Lock()
		low, high := want[i], s.submitted
		s.mu.Unlock()
		got := c.read(s.chunk, s.off, runBytes)
		for _, b := range got {
			if b != got[0] || b < low || b > high {
				t.Fatalf("chunk %d at %d holds versions %d and %d, expected one from %d to %d", s.chunk, s.off, got[0], b, low, high)
			}
		}
	}
	time.Sleep(2 * confirmEvery.First)
	g.wantSameChunks()
}

func waitsOnlyFor(r *Replica, server backend.ServerID) bool {
	return r.Problem().Kind == problem.DataAwaited && slices.Equal(r.node.AwaitedVoters(), []backend.ServerID{server})
}

// ackedSum is how many writes have been acknowledged, about.
func ackedSum(all []*run) (sum int) {
	for _, s := range all {
		s.mu.Lock()
		sum += int(s.acked)
		s.mu.Unlock()
	}
	return sum
}

func writeRuns(c *client, own []*run, stop <-chan struct{}) {
	for i := 0; ; i++ {
		s := own[i%len(own)]
		select {
		case <-stop:
			return
		default:
		}
		s.mu.Lock()
		if s.submitted == 250 {
			s.mu.Unlock()
			return
		}
		s.submitted++
		version := s.submitted
		s.mu.Unlock()
		op := c.change(backend.OpWrite, s.chunk, s.off, bytes.Repeat([]byte{version}, runBytes), runBytes)
		op.Low = op.Seq
		if err := c.do(op); err != nil {
			c.g.t.Errorf("write: %v", err)
			return
		}
		s.mu.Lock()
		s.acked = version
		s.mu.Unlock()
	}
}
