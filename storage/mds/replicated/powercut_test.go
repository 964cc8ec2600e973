package replicated_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestAcknowledgedWritesSurviveAPowerCutOfAll, tier.Faults)

// The power of all three machines is cut at once, while writes, log cuts and leader changes are
// under way. Every acknowledged write must be there afterwards.
func TestAcknowledgedWritesSurviveAPowerCutOfAll(t *testing.T) {
	tier.SkipQuick(t)
	rounds := 3
	if tier.LongFaults() {
		rounds = 60
	}
	for seed := range rounds {
		t.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) { powerCut(t, uint64(seed)) })
	}
}

func powerCut(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 1))
	// power is taken by every change of a log's disk, so that it can be cut at one moment for all.
	// The metadata file is on a real disk: a copy of it is what a cut leaves, as each of its
	// commits is durable when it ends.
	var power sync.RWMutex
	newDisk := func() *crashfs.FS {
		fs := crashfs.New(crashfs.Options{})
		fs.OnCall(func(c crashfs.Call) error {
			if c.Op == crashfs.OpSyncData && strings.HasSuffix(c.Path, "1.seg") {
				time.Sleep(time.Millisecond)
			}
			power.RLock()
			defer power.RUnlock()
			return nil
		})
		return fs
	}
	g := group{newOne(t), newOne(t), newOne(t)}
	disks := map[*one]*crashfs.FS{}
	for i, o := range g {
		disks[o] = newDisk()
		o.fs = disks[o]
		if err := disks[o].MkdirAll(o.dir); err != nil {
			t.Fatal(err)
		}
		for dir := o.dir; dir != "/"; {
			dir = filepath.Dir(dir)
			if disks[o].SyncDir(dir) != nil {
				t.Fatalf("sync %s", dir)
			}
		}
		var join []string
		if i > 0 {
			join = []string{g[0].address}
		}
		if err := o.start(join...); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			o.store()
		}
	}
	eventually(t, "all have a vote", func() bool { return g[0].voters() == len(g) })

	const writers = 4
	var acked [writers]atomic.Int64
	stop := make(chan struct{})
	var writing sync.WaitGroup
	for w := range writers {
		writing.Go(func() {
			for n := int64(1); ; {
				select {
				case <-stop:
					return
				default:
				}
				for _, o := range g {
					o.mu.Lock()
					db := o.db
					o.mu.Unlock()
					if db != nil && put(context.Background(), db, fmt.Sprint("zz", w), fmt.Sprint(n)) == nil {
						acked[w].Store(n)
						n++
						break
					}
				}
			}
		})
	}
	for range 2 + rng.IntN(3) {
		before := acked[0].Load()
		eventually(t, "writes go on", func() bool { return acked[0].Load() > before+int64(rng.IntN(20)) })
		o := g[rng.IntN(len(g))]
		if rng.IntN(2) == 0 {
			o = g.leader()
			if _, err := o.member.HandOver(t.Context(), 0); err != nil {
				t.Logf("hand over: %v", err)
			}
		} else if err := o.member.CutLog(); err != nil {
			t.Logf("cut the log: %v", err)
		}
	}
	var want [writers]int64
	power.Lock()
	for w := range want {
		want[w] = acked[w].Load()
	}
	for _, o := range g {
		if err := o.member.CopyState(filepath.Join(o.dir, "copy")); err != nil {
			t.Fatal(err)
		}
	}
	for _, o := range g {
		o.fs = disks[o].Crash(rng.Uint64())
	}
	power.Unlock()
	close(stop)
	writing.Wait()
	for _, o := range g {
		o.stop()
		if err := os.Rename(filepath.Join(o.dir, "copy"), filepath.Join(o.dir, replicated.FileName)); err != nil {
			t.Fatal(err)
		}
	}
	for _, o := range g {
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
	}
	db := g.leader().store()
	for w := range want {
		var got int64
		if text := get(t, db, fmt.Sprint("zz", w)); text != "" {
			fmt.Sscan(text, &got)
		}
		if got < want[w] {
			t.Errorf("writer %d: version %d is there, %d was acknowledged", w, got, want[w])
		}
	}
	if err := put(t.Context(), db, "zz", "x"); err != nil {
		t.Error(err)
	}
}
