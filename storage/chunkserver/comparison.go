package chunkserver

import (
	"math/bits"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/raft/leadership"
)

// The kinds of trouble that do not by themselves make a server unfit to lead, because the others may have them too.
const (
	troubleSpace    = "space"
	troubleSlow     = "slow"
	troubleProgress = "progress"
)

const (
	// compareEvery is the time between two comparisons with the disks of others, and slowLooks how many
	// of them in a row must find this one much slower. Servers that share a busy disk differ for moments.
	compareEvery = time.Second
	slowLooks    = 5
	// slowSyncSamples is how many of the last 64 comparisons must have found the disk much slower before that is
	// reported as a problem. Handing leaderships over costs little, but a report degrades the cluster and suggests a
	// new disk.
	slowSyncSamples = 30
	// slowSync is the sync time below which a disk is never too slow to lead, and slowDiskSync that below
	// which it is never reported: some disks are just slower than others.
	slowSync     = 5 * time.Millisecond
	slowDiskSync = 20 * time.Millisecond
	// logIdle is how long after its last sync the raft log's sync time still counts as the disk's speed.
	logIdle = 5 * time.Second
)

// syncTime returns how long a sync takes at present. While the log is idle, it uses the probe's time, so that a disk
// that has recovered does not look slow until the next write.
func (w *watchdog) syncTime() time.Duration {
	usual := max(time.Duration(w.probed.Load()), w.raftLog.Stalled())
	if w.raftLog.Idle() < logIdle {
		usual = w.raftLog.SyncTime()
	}
	if stall := w.probing.Running(); stall >= w.opts.StallLimit/leadership.MuchFaster {
		return max(usual, stall)
	}
	return usual
}

// runComparison finds out whether the disk is much slower than those of the others. If so, other servers should lead.
// If it lasts, it is reported as a problem: clients hardly notice a slow follower, but they would after the next fault.
func (w *watchdog) runComparison() {
	var history uint64 // a bit for each comparison, the newest lowest, which is set if the disk was much slower
	for waits.Sleep(w.life, waits.UntilBeat(compareEvery)) {
		self, others := w.syncTime(), time.Duration(0)
		if self >= slowSync {
			others = w.syncTimeOfOthers()
		}
		history <<= 1
		if others > 0 && self >= leadership.MuchFaster*others {
			history |= 1
		}
		looks := bits.TrailingZeros64(^history)
		var slow problem.Problem
		if looks >= slowLooks && bits.OnesCount64(history) >= slowSyncSamples && self >= slowDiskSync {
			slow = ownProblem(problem.DiskSlow, "the disk is slow: a sync takes %v, on other chunkservers %v", self.Round(time.Millisecond), others.Round(100*time.Microsecond))
		}
		w.trouble.Report(troubleSlow, slow)
		w.slow.Store(looks >= slowLooks)
	}
}

// syncTimeOfOthers returns how long a sync takes on most other servers that share copysets with this
// one, 0 if that is not known.
func (w *watchdog) syncTimeOfOthers() time.Duration {
	var syncs []time.Duration
	for _, c := range w.askConditions(w.replicas.ids()) {
		if c.known && c.sync > 0 {
			syncs = append(syncs, c.sync)
		}
	}
	if len(syncs) == 0 {
		return 0
	}
	slices.Sort(syncs)
	return syncs[len(syncs)/2]
}
