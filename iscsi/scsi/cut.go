package scsi

import "github.com/opencurve/curve-nbd/backend"

// Some initiators, such as the EFI of ESXi's virtual machines, send a READ of 32 MiB, which is more than one client may
// have of the gateway's memory. A transport executes such a command in pieces. The command is planned once, and each
// piece is executed like a command of its own. Between two pieces it holds no lock and no memory, and an abort or a
// change of the reservations ends it there.

// cut is what a piece knows of the whole command.
type cut struct {
	isCut bool
	first uint64 // block of the whole command
	more  bool   // another piece follows
}

// Cut limits the next Execute to the n bytes of the data that start at off. All earlier bytes must be done, and more
// says that further pieces follow. Out or In hold only these n bytes. Cut is for planned commands that move more than 1
// MiB, all of which move blocks. n is a multiple of the block size, unless the initiator reads only a part of the last
// block.
func (c *Command) Cut(off, n int64, more bool) {
	if !c.cut.isCut {
		c.cut.isCut, c.cut.first = true, c.lba
	}
	size := c.unit.blockSize
	c.Before, c.cut.more = off, more
	c.lba = c.cut.first + uint64(off/size)
	c.count = uint64((n + size - 1) / size)
	c.Transfer = int64(c.count) * size
	c.cursor, c.tail = 0, nil
}

// Reads returns the offset in the medium at which a planned READ begins, also after Cut. It returns false for any other
// command, and for one that another gateway has planned.
func (c *Command) Reads() (off int64, isRead bool) {
	if c.unit == nil || c.Direction != DataIn || c.Kind() != backend.OpRead {
		return 0, false
	}
	return int64(c.lba)*c.unit.blockSize - c.Before, true
}
