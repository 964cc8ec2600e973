package scsi

import (
	"encoding/binary"
	"slices"
	"sync/atomic"
)

// sanitizeState is the state of the unit with regard to SANITIZE (SBC-3, 4.11).
type sanitizeState uint32

const (
	sanitizeNone sanitizeState = iota
	// sanitizeFailed and sanitizeMayExit: a SANITIZE has failed. Nothing can be read or written
	// until another one succeeds or, in the second state, until EXIT FAILURE MODE. The numbers
	// are those of reservations.Sanitize.
	sanitizeFailed
	sanitizeMayExit
	sanitizeRunning
)

// sanitizer is what a unit keeps for SANITIZE.
type sanitizer struct {
	state    atomic.Uint32
	progress atomic.Uint32 // of 65536
	rate     int64         // bytes in a second
}

func (s *sanitizer) is() sanitizeState { return sanitizeState(s.state.Load()) }

// sense returns the sense data with which most commands fail during a SANITIZE or after a failed one, and otherwise nil.
func (s *sanitizer) sense() *Sense {
	switch s.is() {
	case sanitizeRunning:
		return &Sense{Key: NotReady, Code: NotReadySanitize, inProgress: true, progress: uint16(s.progress.Load())}
	case sanitizeFailed, sanitizeMayExit:
		return sense(MediumError, SanitizeFailed)
	}
	return nil
}

// sanitized says why an operation is refused while a SANITIZE is under way or has failed, nil if it
// is not.
func (u *Unit) sanitized(op *operation) *Sense {
	if op.quiet || op.duringSanitize || op.code == opSanitize && u.sanitize.is() != sanitizeRunning {
		return nil
	}
	return u.sanitize.sense()
}

// Bits of byte 1 of the CDB.
const (
	sanitizeImmediate = 0x80
	sanitizeZoned     = 0x40 // ZNR
	sanitizeExit      = 0x20 // AUSE
)

// overwriteHeader is the size of what precedes the pattern in the parameter list
// of OVERWRITE: flags and count, reserved, the length of the pattern (2).
const overwriteHeader = 4

func decodeOverwrite(u *Unit, c *Command, _ uint64) *Sense {
	if s := u.writable(); s != nil {
		return s
	}
	n := int64(binary.BigEndian.Uint16(c.cdb[7:]))
	if n <= overwriteHeader || n > overwriteHeader+u.blockSize {
		return badCDB(7, noBit)
	}
	c.Direction, c.Transfer = DataOut, n
	return nil
}

// decodeErase decodes the service actions of SANITIZE that have no parameters.
func decodeErase(u *Unit, c *Command, _ uint64) *Sense {
	if s := u.writable(); s != nil {
		return s
	}
	if binary.BigEndian.Uint16(c.cdb[7:]) != 0 {
		return badCDB(7, noBit)
	}
	return nil
}

// sanitation is one SANITIZE.
type sanitation struct {
	immediate bool
	mark      sanitizeState // the state of the unit if the SANITIZE fails
	// pattern is one block for OVERWRITE, or nil for BLOCK ERASE.
	pattern []byte
	// passes is how often the medium is overwritten.
	passes int64
	// invert says that every second pass writes the complement of pattern.
	invert bool
}

func sanitationOf(c *Command) sanitation {
	s := sanitation{immediate: c.cdb[1]&sanitizeImmediate != 0, mark: sanitizeFailed, passes: 1}
	if c.cdb[1]&sanitizeExit != 0 {
		s.mark = sanitizeMayExit
	}
	return s
}

func executeErase(u *Unit, c *Command) verdict { return u.beginSanitize(c, sanitationOf(c)) }

func executeOverwrite(u *Unit, c *Command) verdict {
	const invert, test, count = 0x80, 0x60, 0x1f
	b, s := c.parameters(), sanitationOf(c)
	n := int(binary.BigEndian.Uint16(b[2:]))
	switch {
	case b[0]&test != 0:
		return c.fail(badData(0, 6))
	case b[0]&count == 0:
		return c.fail(badData(0, 4))
	case n == 0 || n != len(b)-overwriteHeader:
		return c.fail(badData(2, noBit))
	}
	s.passes, s.invert = int64(b[0]&count), b[0]&invert != 0
	s.pattern = make([]byte, u.blockSize)
	for at := 0; at < len(s.pattern); at += n {
		copy(s.pattern[at:], b[overwriteHeader:])
	}
	return u.beginSanitize(c, s)
}

func (u *Unit) beginSanitize(c *Command, s sanitation) verdict {
	if before := u.sanitize.is(); before == sanitizeRunning || !u.sanitize.state.CompareAndSwap(uint32(before), uint32(sanitizeRunning)) {
		return c.fail(&Sense{Key: NotReady, Code: NotReadySanitize, inProgress: true})
	}
	if s := u.noMedium(); s != nil { // it was ejected since the command was planned
		u.endSanitize()
		return c.fail(s)
	}
	u.sanitize.progress.Store(0)
	c.inline = false
	over := u.busy()
	u.background.Go(func() {
		u.runSanitize(c, s)
		over()
	})
	return wait
}

// executeExitFailure makes a unit usable again after a SANITIZE with AUSE has failed.
func executeExitFailure(u *Unit, c *Command) verdict {
	switch u.sanitize.is() {
	case sanitizeFailed:
		return c.fail(badCDB(1, 4))
	case sanitizeMayExit:
		if err := u.markSanitize(sanitizeNone); err != nil {
			return c.fail(sense(HardwareError, InternalTargetFailure))
		}
		u.sanitize.state.CompareAndSwap(uint32(sanitizeMayExit), uint32(sanitizeNone))
	}
	return done
}

// markSanitize stores that a SANITIZE has begun or, with sanitizeNone, that it has succeeded. After a crash or a
// takeover, the mark tells the unit that a SANITIZE has failed.
func (u *Unit) markSanitize(mark sanitizeState) error {
	u.changing.Lock()
	defer u.changing.Unlock()
	s, err := u.storeChange(u.ctx, func(r reservations) (reservations, *refusal) {
		r.Sanitize = byte(mark)
		return r, nil
	})
	if err == nil {
		u.enforce(s.after, nil)
	}
	return err
}

// recallSanitize sets the state to the stored one, unless this unit runs a SANITIZE. With u.mu
// held.
func (u *Unit) recallSanitize() {
	stored := u.storedSanitize()
	for _, now := range []sanitizeState{sanitizeNone, sanitizeFailed, sanitizeMayExit} {
		if u.sanitize.state.CompareAndSwap(uint32(now), uint32(stored)) {
			return
		}
	}
}

// storedSanitize returns the stored state, or sanitizeNone in standby, where the unit refuses commands anyway. The
// caller holds u.mu.
func (u *Unit) storedSanitize() sanitizeState {
	if u.medium.Load() == nil {
		return sanitizeNone
	}
	return sanitizeState(u.persist.Sanitize)
}

// endSanitize ends sanitizeRunning.
func (u *Unit) endSanitize() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.sanitize.state.Store(uint32(u.storedSanitize()))
}

// fillPass fills the buffer that a pass of OVERWRITE writes again and again.
func (s *sanitation) fillPass(pass int64, b []byte) {
	block := s.pattern
	if s.invert && pass%2 == 1 {
		block = slices.Clone(block)
		for i := range block {
			block[i] = ^block[i]
		}
	}
	for at := 0; at < len(b); at += len(block) {
		copy(b[at:], block)
	}
}
