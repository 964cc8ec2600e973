package chunkserver

import (
	"errors"
	"math"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

const (
	// probeEvery is the time between two writes of the probe.
	probeEvery = time.Second
	probeBytes = 512
)

// watchdog knows whether the disk is fit to lead. The steering loop calls checkDisk regularly.
//
//	healthy → unhealthy   a write or sync of the log, or of the probe, takes longer than
//	                      Options.StallLimit, or the probe fails
//	unhealthy → healthy   nothing of that for Options.HealthyFor
type watchdog struct {
	*core
	// probing times the present write of the probe.
	probing raftnode.StallTimer
	// probeFailed is the error of the last probe, nil if it succeeded.
	probeFailed atomic.Pointer[error]
	// probed is how long the last write of the probe took, in nanoseconds.
	probed atomic.Int64
	// unhealthy is set while the server should not lead.
	unhealthy atomic.Bool
	// slow says that the disk is much slower than those of others.
	slow atomic.Bool
	// lastTrouble is when a check last found the disk bad. Only checkDisk uses it.
	lastTrouble time.Time
}

// runProbe writes a small file regularly, in the same way as chunks are written.
func (w *watchdog) runProbe() {
	var n byte
	w.repeat(probeEvery, func() {
		n++
		w.probing.Begin()
		err := w.dir.probe(n)
		w.probed.Store(int64(w.probing.End()))
		if errors.Is(err, backend.ErrNoSpace) {
			err = nil // the space guard reports that, and the log still works
		}
		if err != nil {
			w.probeFailed.Store(&err)
		} else {
			w.probeFailed.Store(nil)
		}
	})
}

func (d *dataDir) probe(n byte) error {
	path := d.probeFile()
	f, err := d.fs.Open(path)
	if disk.NotExist(err) {
		f, err = d.fs.Create(path)
	}
	if err != nil {
		return disk.Error("open "+path, err)
	}
	var b [probeBytes]byte
	for i := range b {
		b[i] = n
	}
	_, err = f.WriteAt(b[:], 0)
	if err == nil {
		err = f.SyncData()
	}
	return disk.Error("write "+path, errors.Join(err, f.Close()))
}

// diskTrouble returns what is wrong with the disk now, the zero value for nothing, and how long the present write has
// hung.
func (w *watchdog) diskTrouble(d *timing.Awake) (problem.Problem, time.Duration) {
	if t := d.Hung(w.raftLog.Stalled(), w.opts.StallLimit); t > 0 {
		return ownProblem(problem.DiskHung, "a write to the raft log hangs for %v", t.Round(100*time.Millisecond)), t
	}
	if t := d.Hung(w.probing.Running(), w.opts.StallLimit); t > 0 {
		return ownProblem(problem.DiskHung, "a write to the disk hangs for %v", t.Round(100*time.Millisecond)), t
	}
	if err := w.probeFailed.Load(); err != nil {
		return ownProblem(problem.DiskFailing, "writes to the disk fail: %v", *err), math.MaxInt64
	}
	return problem.Problem{}, 0
}

// checkDisk updates watchdog.unhealthy, and says whether that has changed. hung is how long a write hangs.
func (w *watchdog) checkDisk(d *timing.Awake, now time.Time) (hung time.Duration, changed bool) {
	trouble, hung := w.diskTrouble(d)
	troubled := trouble.Kind != ""
	switch {
	case troubled:
		w.lastTrouble = now
	case !w.unhealthy.Load() || now.Sub(w.lastTrouble) < w.opts.HealthyFor:
		return 0, false
	}
	changed = w.unhealthy.Swap(troubled) != troubled
	w.trouble.Report("disk", trouble)
	return hung, changed
}
