package gateway

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// Disk is the disk of the volumes, if it is one of this machine.
type Disk interface {
	// ReadOnly says that no volume can be written.
	ReadOnly() bool
	// Troubles describes what is wrong, for operators.
	Troubles() []backend.Trouble
	// CheckDisk updates the results of ReadOnly and Troubles. It does not take long.
	CheckDisk()
}

// Trouble is a failure that no client has caused.
type Trouble struct {
	// Volume is the volume whose requests fail, or "" if the trouble concerns all volumes.
	Volume string
	What   string
	// Requests counts the requests that have failed since Since. It is 0 if the trouble was found without a request.
	Requests uint64
	Since    time.Time
	// Problem is the same trouble in structured form. Its subject is empty if that is the gateway itself.
	Problem problem.Problem
}

func troubleOf(t backend.Trouble) Trouble {
	return Trouble{What: t.What, Since: t.Since, Problem: t.AsProblem()}
}

// cause is why a request failed.
type cause uint8

const (
	// causeClient means that the request is invalid, or that nobody waits for it any more.
	causeClient cause = iota
	causeSpace
	causeReadOnly
	causeDamage
	causeIO
	causeCount
)

// causes describes each cause, says what helps, and names the kind of problem whose expiry applies.
var causes = [causeCount]struct {
	label, what, help string
	expiresAs         problem.Kind
}{
	causeSpace:    {"no-space", "no space left on the disk", "free some: trim, or remove volumes with --purge", problem.DiskFull},
	causeReadOnly: {"read-only", "the disk is read-only", "see the kernel's log", problem.DiskReadOnly},
	causeDamage:   {"checksum", "stored data does not match its checksum", "a damaged block of an intact chunk file can be written anew, such as from a backup", problem.VolumeErrors},
	causeIO:       {"io", "the disk, or the cluster, fails", "see the logs of the kernel and the gateway, or `curve-nbd cluster status`", problem.VolumeErrors},
}

func causeOf(err error) cause {
	// Errors of servers and disks for valid requests.
	failing := [...]error{
		backend.ErrIO, backend.ErrUnreachable, backend.ErrBusy, backend.ErrNotFound, backend.ErrOverload, backend.ErrNotLeader,
		backend.ErrNoCopyset, backend.ErrOutcomeUnknown, context.DeadlineExceeded,
	}
	switch {
	case errors.Is(err, backend.ErrNoSpace):
		return causeSpace
	case errors.Is(err, ErrReadOnly): // the export is read-only, which is no fault of the storage
		return causeClient
	case errors.Is(err, backend.ErrReadOnly):
		return causeReadOnly
	case errors.Is(err, backend.ErrChecksum):
		return causeDamage
	}
	for _, failed := range failing {
		if errors.Is(err, failed) {
			return causeIO
		}
	}
	return causeClient
}

// failures counts the failed requests of a Tally, by operation and by cause.
type failures struct {
	errors [opCount]uint64
	count  [causeCount]uint64
	last   [causeCount]error
}

// fail is separate from Add so that the compiler can inline Add.
func (t *Tally) fail(op backend.OpKind, err error) {
	if t.failures == nil {
		t.failures = new(failures)
	}
	c := causeOf(err)
	t.failures.errors[op]++
	t.failures.count[c]++
	t.failures.last[c] = err
}

// failingTick is how often failing requests are looked at, while there are any.
const failingTick = time.Second

// reminders has the growing intervals at which the log repeats that requests still fail.
var reminders = timing.Backoff{First: 10 * time.Second, Last: time.Hour, Factor: 3}

// failing has the volumes whose requests fail, by cause.
type failing struct {
	log *slog.Logger
	// curveBS says that the volumes are on CurveBS, where advice about our disks and servers does not apply.
	curveBS bool

	mu    sync.Mutex // guards all below
	board onset.Board[failingKey, *failingState]
	timer *time.Timer // nil while board is empty
}

type failingKey struct {
	volume string
	cause  cause
}

type failingState struct {
	requests uint64
	remind   time.Time
	reminded int
	err      error // the last
}

// note counts failures that no client has caused, and logs the first of each kind.
func (f *failing) note(volume string, failed *failures) {
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	for c := causeClient + 1; c < causeCount; c++ {
		if failed.count[c] == 0 {
			continue
		}
		key := failingKey{volume, c}
		last, known := f.board.Get(key)
		s := last.Cause
		if !known {
			s = &failingState{remind: now.Add(reminders.First)}
		}
		s.requests, s.err = s.requests+failed.count[c], failed.last[c]
		if f.board.Fail(causes[c].expiresAs, key, s) {
			f.log.Error("requests fail", s.attributes(key)...)
		}
	}
	if f.timer == nil {
		f.timer, f.board.Expired = time.AfterFunc(failingTick, f.tick), f.ended
	}
}

func (s *failingState) attributes(key failingKey) []any {
	return []any{"volume", key.volume, "cause", causes[key.cause].what, "requests", s.requests, "error", s.err}
}

// tick logs reminders for the failures that persist. Reading the board also expires the others; see ended.
func (f *failing) tick() {
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	all := f.board.All()
	for key, failure := range all {
		if s := failure.Cause; !now.Before(s.remind) {
			f.log.Error("requests still fail", append(s.attributes(key), "since", failure.Since)...)
			s.reminded++
			s.remind = now.Add(reminders.At(s.reminded))
		}
	}
	if len(all) > 0 {
		f.timer.Reset(failingTick)
	} else {
		f.timer = nil
	}
}

func (f *failing) ended(key failingKey, last onset.Failure[*failingState]) {
	f.log.Info("requests fail no more", "volume", key.volume, "cause", causes[key.cause].what, "failed", last.Cause.requests, "since", last.Since)
}

// close forgets all failures and stops the timer.
func (f *failing) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.board = onset.Board[failingKey, *failingState]{} // a tick that is just due finds nothing
	if f.timer != nil {
		f.timer.Stop()
	}
}

func (f *failing) help(c cause) string {
	if f.curveBS {
		return "see the gateway's log, and `curve_ops_tool status` for the servers and their space"
	}
	return causes[c].help
}

func (f *failing) list() (all []Trouble) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for key, failure := range f.board.All() {
		s := failure.Cause
		p := problem.New(problem.VolumeErrors, problem.Volume.Named(key.volume), "requests of volume %s fail: %v", key.volume, s.err).
			Explained("its clients get errors", f.help(key.cause)).From(failure.Since)
		p.Facts.Requests = s.requests
		all = append(all, Trouble{Volume: key.volume, What: s.err.Error() + "; " + p.Do, Requests: s.requests, Since: failure.Since, Problem: p})
	}
	slices.SortFunc(all, func(a, b Trouble) int { return cmp.Or(cmp.Compare(a.Volume, b.Volume), a.Since.Compare(b.Since)) })
	return all
}

// failed counts requests that failed.
func (e *export) failed(f *failures) {
	all := uint64(0)
	for op, n := range f.errors {
		e.stats.errors[op].Add(n)
		all += n
	}
	for c, n := range f.count {
		e.stats.failures[c].Add(n)
	}
	if all > f.count[causeClient] {
		e.gateway.failing.note(e.name, f)
	}
}

// Troubles lists what is wrong, as far as it is known: first the disk, then the MDS and
// chunkservers, then Options.Troubles, then volumes whose requests fail or wait for space, then refused clients.
func (g *Gateway) Troubles() (all []Trouble) {
	if g.opts.Disk != nil {
		for _, t := range g.opts.Disk.Troubles() {
			all = append(all, troubleOf(t))
		}
	}
	all = append(all, g.metaWatch.troubles(g.traits.Lacks)...)
	all = append(all, g.reach.troubles()...)
	if g.opts.Troubles != nil {
		for _, t := range g.opts.Troubles() {
			all = append(all, troubleOf(t))
		}
	}
	return slices.Concat(all, g.failing.list(), g.shortages(), g.refusals())
}

// readOnly says that volumes cannot be written.
func (g *Gateway) readOnly() bool {
	return g.opts.ReadOnly || g.opts.Disk != nil && g.opts.Disk.ReadOnly()
}
