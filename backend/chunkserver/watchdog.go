package chunkserver

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/beat"
	"github.com/opencurve/curve-nbd/backend/disk"
)

const (
	// watchEvery is the time between two checks.
	watchEvery = 100 * time.Millisecond
	// If the time between two checks is more than watchLate, this process did not run.
	watchLate = 5 * watchEvery
	// probeEvery is the time between two writes of the probe.
	probeEvery = time.Second
	probeBytes = 512
)

// watchdog keeps a server whose disk hangs or fails from leading: raft alone would
// never notice, because heartbeats need no disk.
//
//	healthy → unhealthy   a write or sync of the log, or of the probe, takes longer than
//	                      Options.StallLimit, or the probe fails
//	unhealthy → healthy   nothing of that for Options.HealthyFor
//
// An unhealthy server transfers every leadership that it has or gets, unless the other voters are no
// better off. The more often one comes back, the longer it waits before the next transfer.
type watchdog struct {
	// probing is when the present write of the probe began, in Unix nanoseconds, 0 for none.
	probing atomic.Int64
	// probeFailed is the error of the last probe, nil if it succeeded.
	probeFailed atomic.Pointer[error]
	// probed is how long the last write of the probe took, in nanoseconds.
	probed atomic.Int64
	// wake has a token when the next check should start now.
	wake chan struct{}
	// unhealthy is set while the server should not lead.
	unhealthy atomic.Bool
}

func (w *watchdog) init() { w.wake = make(chan struct{}, 1) }

func (w *watchdog) checkNow() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// probeStalled returns how long the present write of the probe has been running.
func (w *watchdog) probeStalled() time.Duration {
	since := w.probing.Load()
	if since == 0 {
		return 0
	}
	return time.Since(time.Unix(0, since))
}

// runProbe writes a small file regularly, in the same way as chunks are written.
func (s *Server) runProbe() {
	var n byte
	for {
		n++
		began := time.Now()
		s.watch.probing.Store(began.UnixNano())
		err := s.probe(n)
		s.watch.probing.Store(0)
		s.watch.probed.Store(int64(time.Since(began)))
		if errors.Is(err, backend.ErrNoSpace) {
			err = nil // the space guard reports that, and the log still works
		}
		if err != nil {
			s.watch.probeFailed.Store(&err)
		} else {
			s.watch.probeFailed.Store(nil)
		}
		select {
		case <-s.life.Done():
			return
		case <-beat.Next(probeEvery):
		}
	}
}

func (s *Server) probe(n byte) error {
	path := s.dir.probeFile()
	f, err := s.fs.Open(path)
	if disk.NotExist(err) {
		f, err = s.fs.Create(path)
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

// uptime knows since when the watchdog has run without a gap. After the process or its machine was
// stopped, old writes look slow although the disk is healthy. To blame the disk would make two
// servers that wake up one after the other transfer their leaderships back and forth.
type uptime struct{ since, last time.Time }

// tick records a check.
func (a *uptime) tick(now time.Time) {
	if now.Sub(a.last) > watchLate {
		a.since = now
	}
	a.last = now
}

// during returns for how much of a stall this process has run.
func (a *uptime) during(stall time.Duration) time.Duration { return min(stall, a.last.Sub(a.since)) }

// diskTrouble describes what is wrong with the disk now, "" for nothing, and says how long a write takes.
func (s *Server) diskTrouble(awake *uptime) (string, time.Duration) {
	limit := s.opts.StallLimit
	if t := awake.during(s.raftLog.Stalled()); t > limit {
		return fmt.Sprintf("a write to the raft log hangs for %v", t.Round(100*time.Millisecond)), t
	}
	if t := awake.during(s.watch.probeStalled()); t > limit {
		return fmt.Sprintf("a write to the disk hangs for %v", t.Round(100*time.Millisecond)), t
	}
	if err := s.watch.probeFailed.Load(); err != nil {
		return fmt.Sprintf("writes to the disk fail: %v", *err), math.MaxInt64
	}
	return "", 0
}

// leaveToOthers transfers the leaderships of an unhealthy server. stall is 0 if its disk works again. shared has
// the copysets whose other voters stood still as well, as they do on common storage: those stay afterwards too.
func (s *Server) leaveToOthers(tr *transfers, stall time.Duration, shared map[backend.CopysetID]bool) {
	now := time.Now()
	due := slices.DeleteFunc(s.leaders.ledBy(s.ID()), func(led ledCopyset) bool {
		return !tr.due(led.id, led.term, now) || stall == 0 && shared[led.id]
	})
	var ids []backend.CopysetID
	for _, led := range due {
		ids = append(ids, led.id)
	}
	known := s.askConditions(ids)
	for _, led := range due {
		r := s.replicas.get(led.id)
		if r == nil {
			continue
		}
		// Without changes, only their probes show the others a stall, up to probeEvery later.
		early := stall > 0 && stall < s.opts.StallLimit+probeEvery/2 && stuckFor(r) == 0
		if shared[led.id] = noBetterOff(r.Status().Voters, known, stall); !shared[led.id] && !early {
			tr.start(s, transferOrder{ledCopyset: led, force: true})
		}
	}
}

// noBetterOff says whether some voters have answered, and all of these have stalled too.
func noBetterOff(voters []backend.ServerID, known map[backend.ServerID]condition, stall time.Duration) bool {
	answered := false
	for _, id := range voters {
		c := known[id]
		if c.known && (c.sync < stall/muchFaster || stall == 0 && !c.unwell) {
			return false
		}
		answered = answered || c.known
	}
	return answered
}

// runWatchdog checks the disk regularly.
func (s *Server) runWatchdog() {
	w := &s.watch
	var tr transfers
	tr.init()
	defer tr.tasks.Wait()
	var lastTrouble time.Time
	var awake uptime
	shared := make(map[backend.CopysetID]bool)
	for {
		select {
		case <-s.life.Done():
			return
		case <-beat.Next(watchEvery):
		case <-w.wake:
		}
		now := time.Now()
		awake.tick(now)
		trouble, stall := s.diskTrouble(&awake)
		switch {
		case trouble != "":
			lastTrouble = now
			w.unhealthy.Store(true)
			s.trouble.Set("disk", trouble)
		case w.unhealthy.Load() && now.Sub(lastTrouble) >= s.opts.HealthyFor:
			w.unhealthy.Store(false)
			tr.reset()
			clear(shared)
			s.trouble.Set("disk", "")
		}
		if w.unhealthy.Load() {
			s.leaveToOthers(&tr, stall, shared)
		}
	}
}
