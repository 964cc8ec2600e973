package scsi

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/opencurve/curve-nbd/backend"
)

// This file lets a transport forward commands to the same unit at another gateway.

// Need says what a command needs of the gateway that answers it.
type Need uint8

const (
	// NeedsSession is for commands that describe the path itself, and report no unit attention.
	NeedsSession Need = iota
	// NeedsState is for commands that a unit in standby can answer, although the active unit has newer state.
	NeedsState
	// NeedsSize is NeedsState, but a standby must know the present size.
	NeedsSize
	// NeedsOwner is for those that only the active unit can answer.
	NeedsOwner
)

// NeedOf returns the need of a command.
func (u *Unit) NeedOf(cdb []byte) Need {
	switch op, _ := u.find(cdb); {
	case u.absent || op == nil || op.code == opInquiry || op.code == opReportLUNs:
		return NeedsSession
	case op.ready && !op.probe || op.access == accessReserve:
		return NeedsOwner
	case op.full:
		return NeedsSize
	}
	return NeedsState
}

// Changes returns the range of bytes that a planned command, or its present piece, may change. If the ranges are in the
// command's parameter list, it returns the whole unit.
func (c *Command) Changes() (off, end int64) {
	switch {
	case c.op.kind == backend.OpWrite:
		return int64(c.lba) * c.unit.blockSize, int64(c.lba+c.count) * c.unit.blockSize
	case c.access == accessWrite && c.op.kind != backend.OpFlush:
		return 0, math.MaxInt64
	}
	return 0, 0
}

// outcomeSize is the length of an outcome without its sense data.
const outcomeSize = 3 + 4*4

// AppendOutcome appends what the transport needs of a complete command for its answer.
func (c *Command) AppendOutcome(b []byte) []byte {
	b = append(b, byte(c.Status), byte(c.Direction), 0)
	if c.Aborted {
		b[len(b)-1] = 1
	}
	for _, n := range [...]int64{c.Transfer, c.Asked, c.Before, c.InLen} {
		b = binary.BigEndian.AppendUint32(b, uint32(n))
	}
	return append(b, c.Sense()...)
}

// SetOutcome completes a command with what AppendOutcome has returned for it at another gateway.
func (u *Unit) SetOutcome(c *Command, b []byte) error {
	if len(b) < outcomeSize || len(b) > outcomeSize+maxSense {
		return fmt.Errorf("%w: the outcome of a command has %d bytes", backend.ErrInvalid, len(b))
	}
	c.op, _ = u.find(c.CDB)
	c.Status, c.Direction, c.Aborted, c.senseBytes = Status(b[0]), Direction(b[1]), b[2] != 0, copy(c.sense[:], b[outcomeSize:])
	for i, n := range [...]*int64{&c.Transfer, &c.Asked, &c.Before, &c.InLen} {
		*n = int64(binary.BigEndian.Uint32(b[3+4*i:]))
	}
	return nil
}

// Volatile says whether initiators rely on a state that is only in the memory of this unit.
func (u *Unit) Volatile() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.reserved != nil || u.prevented() != nil || u.ejected.Load() || u.sanitize.is() != sanitizeNone ||
		u.descriptorSense.Load() || u.writeThrough.Load() || u.softProtect.Load()
}
