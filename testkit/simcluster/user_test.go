//go:build planted && !race

package simcluster

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

const (
	volumeBytes  = 4 * chunkBytes
	segmentBytes = 2 * chunkBytes
)

// user is the only client of its volumes, so it knows every byte of them. It sends all kinds of requests, and takes
// its volume from state to state (lifecycle_test.go).
type user struct {
	client
	// current is the volume in use. parent is the one before it, which is kept and checked, or nil.
	current, parent *subject
	// owner is the open of current, or nil.
	owner *open
	// names counts the volumes and snapshots.
	names int
	// near is where the last change began.
	near int64
	// think is the longest time between two steps.
	think time.Duration
	// kinds are those of its changes, some of them several times, so that each user has other habits.
	kinds []string
	// paused: the user begins no step. discarding: its next step removes its volumes.
	paused, discarding atomic.Bool
	// audit asks for a check of all volumes and snapshots, and is cleared when that is done.
	audit atomic.Bool
}

// The kinds of requests, as the table of a campaign names them.
const (
	wholeWrite   = "a write of whole blocks"
	partialWrite = "a write of part of a block"
	largeWrite   = "a large write"
	zeroHole     = "a zeroing with a hole"
	zeroNoHole   = "a zeroing without a hole"
	trim         = "a trim"
	read         = "a read"
)

// served has a path for each kind of request in each state of a volume.
var served = func() map[[2]string]*planted.RarePath {
	paths := map[[2]string]*planted.RarePath{}
	for _, state := range states {
		for _, kind := range []string{wholeWrite, partialWrite, largeWrite, zeroHole, zeroNoHole, trim, read} {
			paths[[2]string{state, kind}] = planted.MarkRare(fmt.Sprintf("volume %s: %s", state, kind))
		}
	}
	return paths
}()

var (
	interruptedChange = planted.MarkRare("client: a change is interrupted")
	takenOver         = planted.MarkRare("client: a volume is taken over during a change")
)

func newUser(c *cluster, name string) *user {
	u := &user{client: client{c: c, name: name}, think: pick(c, 100*time.Millisecond, 300*time.Millisecond, 600*time.Millisecond)}
	for _, kind := range []string{wholeWrite, partialWrite, largeWrite, zeroHole, zeroNoHole, trim} {
		u.kinds = append(u.kinds, slices.Repeat([]string{kind}, pick(c, 1, 2, 8))...)
	}
	return u
}

func (u *user) run() {
	u.step("a new volume", pick(u.c, u.create, u.create, u.restore))
	for u.c.sleep(below(u.c, u.think)) && !u.c.failed() {
		switch n := below(u.c, 100); {
		case u.audit.Load():
			u.checkAll()
			u.audit.Store(false)
		case u.paused.Load():
		case u.discarding.Swap(false):
			u.step("the removal of all volumes", func() { u.create(); u.removeParent() })
		case n < 20:
			u.changeState()
		case n < 35:
			off, length := u.chooseRange(1 + below(u.c, int64(3*stretchBytes)))
			u.step(read, func() { u.check(off, length) })
		case n < 39:
			u.step("a takeover", u.takeOver)
		case n < 41:
			u.step("a close", u.closeVolume)
		default:
			u.step("changes", func() { u.change(nil) })
		}
	}
}

// ready opens the volume if need be, and settles the changes that are in doubt. It says whether the run goes on.
func (u *user) ready() bool {
	return u.insist("open "+u.current.name, func() (err error) {
		if u.owner == nil {
			if u.owner, err = u.c.anyGateway().open(u.current.name, backend.OpenTakeOver, u.current.backup); err != nil {
				return err
			}
		}
		if len(u.current.doubtful) > 0 {
			if err = u.compare(u.owner, u.current.image, 0, volumeBytes); err != nil {
				u.closeVolume()
			}
		}
		return err
	})
}

func (u *user) closeVolume() {
	if u.owner != nil {
		u.owner.close()
		u.owner = nil
	}
}

// compare reads a range, and fails the run if it differs from the model.
func (u *user) compare(o *open, want *image, off, length int64) error {
	o.soleWriter = o == u.owner && !u.c.oneIn(4)
	got, err := o.read(off, length)
	if err != nil {
		return err
	}
	if err := want.check(off, got); err != nil {
		u.c.violate("%s: %v", o.Name(), err)
	}
	return nil
}

// check compares a range of the volume in use.
func (u *user) check(off, length int64) {
	for u.ready() {
		if !u.interrupted(read, u.compare(u.owner, u.current.image, off, length)) {
			served[[2]string{u.current.state(), read}].Reached()
			return
		}
	}
}

// interrupted says whether a request has failed, and gives up the open if so.
func (u *user) interrupted(what string, err error) bool {
	if err == nil {
		return false
	}
	if !u.c.interrupts(err) {
		u.c.violate("%s: %s fails: %v", u.current.name, what, err)
	}
	u.closeVolume()
	return true
}

// chooseRange often returns to the place of the last change, so that requests of all kinds meet in one block.
func (u *user) chooseRange(length int64) (off, _ int64) {
	off = below(u.c, int64(volumeBytes))
	if u.c.oneIn(2) {
		off = u.near + below(u.c, int64(blockBytes))
	}
	return min(off, volumeBytes-length), length
}

func (u *user) chooseChange() (kind string, ch change) {
	c := u.c
	// Part of a block is the only change that depends on what was there before.
	kind = pick(c, u.kinds...)
	if c.oneIn(6) {
		kind = partialWrite
	}
	unit, most := int64(blockBytes), int64(4*blockBytes)
	switch kind {
	case wholeWrite:
	case partialWrite:
		unit, most = pick(c, int64(1), sectorBytes), 2*blockBytes
	case largeWrite:
		unit, most = pick(c, int64(1), stretchBytes, stretchBytes), stretchBytes
	default:
		unit = pick(c, int64(1), blockBytes, blockBytes, stretchBytes, chunkBytes)
		most = max(unit, pick(c, most, 2*stretchBytes))
	}
	length := unit * (1 + below(c, most/unit))
	if kind == largeWrite {
		length += pick(c, int64(stretchBytes), stretchBytes-unit)
	}
	ch.off, ch.length = u.chooseRange(length)
	ch.off -= ch.off % unit
	u.near = ch.off
	switch kind {
	case trim:
		ch.op = backend.OpTrim
	case zeroHole:
		ch.op = backend.OpZero
	case zeroNoHole:
		ch.op, ch.flags = backend.OpZero, backend.FlagNoHole
	default:
		ch.op, ch.data = backend.OpWrite, c.noise(length)
	}
	return kind, ch
}

// change sends a few changes at once, which may share a block but no sector. meanwhile, unless nil, runs while they
// are in flight, and doubtful in the model.
func (u *user) change(meanwhile func()) {
	if !u.ready() {
		return
	}
	s, o, state := u.current, u.owner, u.current.state()
	var kinds []string
	for range pick(u.c, 1, 1, 2, 3) {
		if kind, ch := u.chooseChange(); !slices.ContainsFunc(s.doubtful, ch.sharesSector) {
			kinds, s.doubtful = append(kinds, kind), append(s.doubtful, ch)
		}
	}
	changes, errs := slices.Clone(s.doubtful), make([]error, len(kinds))
	u.c.log.Info("CHANGES", "volume", s.name, "state", state, "gateway", o.g.host, "are", changes)
	var inFlight sync.WaitGroup
	for i, ch := range changes {
		inFlight.Go(func() { errs[i] = o.do(ch.request()) })
	}
	if meanwhile != nil {
		meanwhile()
	}
	inFlight.Wait()
	s.doubtful = nil
	var failure error
	for i, ch := range changes {
		if errs[i] == nil {
			ch.applyTo(s.data, 0)
			served[[2]string{state, kinds[i]}].Reached()
			continue
		}
		interruptedChange.Reached()
		s.doubtful = append(s.doubtful, ch)
		failure = cmp.Or(failure, errs[i])
		if !u.c.interrupts(errs[i]) {
			failure = errs[i]
		}
	}
	u.interrupted("a change", failure)
}

// takeOver has the other gateway open and read the volume while changes are in flight. What it reads is final: a
// change that it does not see must not be acknowledged, and must not appear later.
func (u *user) takeOver() {
	var next *open
	var seen []byte
	u.change(func() {
		time.Sleep(below(u.c, 2*time.Millisecond))
		var err error
		if next, err = u.owner.g.otherGateway().open(u.current.name, backend.OpenTakeOver, u.current.backup); err != nil {
			return
		}
		if seen, err = next.read(0, volumeBytes); err != nil {
			seen = nil
		}
	})
	u.closeVolume()
	u.owner = next
	if seen == nil {
		u.closeVolume()
		return
	}
	takenOver.Reached()
	if err := u.current.check(0, seen); err != nil {
		u.c.violate("%s after a takeover: %v", u.current.name, err)
	}
}

// checkAll compares all volumes and snapshots with the model.
func (u *user) checkAll() {
	u.step("a read of all", func() { u.check(0, volumeBytes) })
	for _, s := range []*subject{u.current, u.parent} {
		if s == nil {
			continue
		}
		if s != u.current {
			u.step("a read of "+s.name, func() { u.checkOther(s.name, s.image, s.backup) })
		}
		for _, snap := range s.snapshots {
			u.step("a read of "+snap.name, func() { u.checkOther(snap.name, snap.image, nil) })
		}
	}
}

// checkOther compares a snapshot, or a volume that is not in use.
func (u *user) checkOther(name string, want *image, from backup) bool {
	return u.insist("read "+name, func() error {
		o, err := u.c.anyGateway().open(name, backend.OpenTakeOver, from)
		if err != nil {
			return err
		}
		defer o.close()
		return u.compare(o, want, 0, volumeBytes)
	})
}
