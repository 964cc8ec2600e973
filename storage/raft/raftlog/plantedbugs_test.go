//go:build planted && !race

package raftlog_test

import (
	"bytes"
	"testing"

	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// These tests search until they notice a bug. They compute all the time, so they are left
// to the build without the race detector: `make test-all` runs this package in both.

// TestPowerCutTestNoticesPlantedBugs breaks the log in the ways that the test
// above is there to notice.
func TestPowerCutTestNoticesPlantedBugs(t *testing.T) {
	tier.SkipQuick(t)
	for _, bug := range raftlog.PlantedBugs {
		t.Run(bug, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(100) { // what a schedule meets depends on the timing of the log
				p := newPowerCuts(seed, 512, false, bug)
				p.floods = bug == "free before durable" || bug == "skip reset"
				p.kills = bug == "skip sync of the tail at open"
				if err := p.run(200); err != nil {
					first, _, _ := bytes.Cut([]byte(err.Error()), []byte("\n"))
					t.Logf("noticed with seed %d: %s", seed, first)
					return
				}
			}
			t.Error("not noticed in any schedule")
		})
	}
}

// TestDamageTestNoticesPlantedBugs: without checksums, or without knowledge of
// what was durable, damage goes unnoticed, and check says so.
func TestDamageTestNoticesPlantedBugs(t *testing.T) {
	tier.SkipQuick(t)
	w := writeLog(t, 4)
	for _, bug := range []string{"skip checksums", "forget what was durable"} {
		t.Run(bug, func(t *testing.T) {
			for _, path := range w.files {
				for off := int64(0); off < 64<<10; off += 512 {
					fsys := w.fs.Crash(1)
					if fsys.Flip(path, off+250, 3) != nil {
						continue
					}
					l, err := raftlog.Open(fsys, logDir, smallOptions().WithBug(bug))
					if err != nil {
						t.Fatal(err)
					}
					for id, ref := range w.want {
						if l.Damaged()[id] == nil && ref.differs(l.Group(id)) != nil {
							t.Logf("noticed at %#x of %s", off, path)
							_ = l.Close()
							return
						}
					}
					_ = l.Close()
				}
			}
			t.Error("not noticed anywhere")
		})
	}
}
