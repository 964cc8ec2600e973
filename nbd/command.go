package nbd

import (
	"fmt"
	"math"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
)

// allowedFlags of each command, besides FUA, which is harmless everywhere.
var allowedFlags = [...]uint16{
	cmdRead:        cmdFlagDF,
	cmdWrite:       0,
	cmdFlush:       0,
	cmdTrim:        0,
	cmdCache:       0,
	cmdDisconnect:  0,
	cmdWriteZeroes: cmdFlagNoHole | cmdFlagFastZero,
	cmdBlockStatus: cmdFlagReqOne,
}

// validate checks a command against what was negotiated. The volume checks bounds.
func (c *conn) validate(cmd *command) error {
	if int(cmd.Type) >= len(allowedFlags) {
		return &wireError{errnoInval, fmt.Sprintf("unknown command %d", cmd.Type)}
	}
	allowed := allowedFlags[cmd.Type] | cmdFlagFUA
	if c.format.extended && (cmd.Type == cmdWrite || cmd.Type == cmdBlockStatus) {
		allowed |= cmdFlagPayloadLen
	}
	if !c.format.structured && !c.format.extended {
		allowed &^= cmdFlagDF
	}
	switch {
	case cmd.Flags&^allowed != 0:
		return &wireError{errnoInval, fmt.Sprintf("flags %#x not allowed on command %d", cmd.Flags&^allowed, cmd.Type)}
	case cmd.Type == cmdBlockStatus && len(c.contexts) == 0:
		return &wireError{errnoInval, "block status without a negotiated meta context"}
	case cmd.Type == cmdBlockStatus && !cmd.Payload && cmd.Length == 0:
		return &wireError{errnoInval, "block status of no bytes"}
	case cmd.Type == cmdRead && cmd.Length > maxServed:
		return &wireError{c.tooLong(), fmt.Sprintf("read of %d bytes: at most %d", cmd.Length, maxServed)}
	case cmd.Payload && cmd.Length > maxServed:
		return &wireError{errnoInval, fmt.Sprintf("payload of %d bytes: at most %d", cmd.Length, maxServed)}
	}
	if c.readOnly && opOf(cmd.Type).Changes() {
		return gateway.ErrReadOnly
	}
	return nil
}

// tooLong is the error for a read that is too long: clients with simple replies do not know
// EOVERFLOW.
func (c *conn) tooLong() uint32 {
	if c.format.structured || c.format.extended {
		return errnoOverflow
	}
	return errnoInval
}

// offset is the command's offset for the volume. One that does not fit becomes the largest,
// which is past the end of every volume.
func (cmd *command) offset() int64 {
	return int64(min(cmd.Offset, math.MaxInt64))
}

func (cmd *command) length() int64 {
	return int64(min(cmd.Length, math.MaxInt64))
}

// opOf is the volume's operation for a command.
func opOf(command uint16) backend.OpKind {
	switch command {
	case cmdRead, cmdCache:
		return backend.OpRead
	case cmdWrite:
		return backend.OpWrite
	case cmdWriteZeroes:
		return backend.OpZero
	case cmdTrim:
		return backend.OpTrim
	case cmdFlush:
		return backend.OpFlush
	default:
		return 0
	}
}

func flagsOf(flags uint16) (f backend.Flags) {
	if flags&cmdFlagFUA != 0 {
		f |= backend.FlagFUA
	}
	if flags&cmdFlagNoHole != 0 {
		f |= backend.FlagNoHole
	}
	if flags&cmdFlagFastZero != 0 {
		f |= backend.FlagFastZero
	}
	return f
}
