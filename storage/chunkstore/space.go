package chunkstore

import (
	"fmt"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

var errReserved = fmt.Errorf("%w: the remaining space is reserved for metadata; blocks that have space can still be written", backend.ErrNoSpace)

var errCopied = fmt.Errorf("%w: the remaining space is reserved for metadata, and the file system needs new space to overwrite these blocks: "+
	"remove volumes with --purge, or snapshots and reflinked copies of the data directory", backend.ErrNoSpace)

// littleRoom is the free space below which allowOverwrite first asks the file system whether an overwrite needs space,
// instead of first charging it to the reserve.
const littleRoom = 64 << 20

// space refuses writes that would use the disk space that Options.Reserve keeps for metadata. Two kinds of file system
// need more than counting new blocks. On some, such as btrfs and XFS, overwriting a shared block takes space too. And
// btrfs counts data as used only after its writeback, so the store syncs the file system whenever it has written as
// much as was free.
type space struct {
	*common
	dir      *directory
	recovery *recovery

	// mayCopy says that an overwrite may take new space, and lags that data counts as used only after its writeback.
	// Both are constant after Open.
	mayCopy, lags bool
	// budget is used if lags is set. It is the room at the last sync of the file system, minus what was allowed since.
	budget atomic.Int64
	// measuring is held to renew the budget.
	measuring fastMutex
}

func (sp *space) learnRules() {
	if sp.opts.Reserve != nil {
		sp.mayCopy, sp.lags = sp.dir.fs.MayCopy(sp.dir.path), sp.dir.fs.SpaceLags(sp.dir.path)
		sp.budget.Store(sp.opts.Reserve.Room())
	}
}

// allowBlocks returns an error unless Options.Reserve allows the space that a write of the blocks from first to
// last takes. Caller holds mu exclusively.
func (sp *space) allowBlocks(c *chunk, first, last int, how access) error {
	if sp.opts.Reserve == nil || c.merging {
		return nil
	}
	lacking := c.mayLackSpace(first, last)
	if err := sp.allowOverwrite(c, first, last, lacking, how); err != nil {
		return err
	}
	err := sp.allow(lacking*blockSize, how)
	if err == nil {
		return nil
	}
	// Unchecked blocks and blocks of zeros may have space after all.
	if how == noWait {
		return disk.ErrWouldBlock
	}
	if err := sp.recovery.check(c, first, last); err != nil {
		return err
	}
	holes := c.holes(first, last)
	if err := sp.allowOverwrite(c, first, last, holes, how); err != nil {
		return err
	}
	return sp.allow(holes*blockSize, how)
}

// mayLackSpace counts the blocks from first to last that may have no disk space, judging by the table alone. That
// includes blocks with the entry zeroBlockSum, which a trim leaves in an upper layer, or after a power cut.
func (c *chunk) mayLackSpace(first, last int) (n int64) {
	for block := first; block <= last; block++ {
		if entry := c.table.entry(block); entry == 0 || entry == zeroBlockSum {
			n++
		}
	}
	return n
}

// holes counts the blocks from first to last that have no space. It asks the file system about blocks of zeros.
func (c *chunk) holes(first, last int) (n int64) {
	for block := first; block <= last; block++ {
		entry := c.table.entry(block)
		if entry == 0 || entry == zeroBlockSum && c.file.HoleAt(c.lay.dataOff+int64(block)*blockSize, blockSize) > 0 {
			n++
		}
	}
	return n
}

// allowOverwrite charges the allocated blocks from first to last to the reserve, if the file system may copy them on
// write. Only on a nearly full disk does it ask whether these particular blocks would be copied. holes is the number of
// unallocated blocks in the range, which the caller charges.
func (sp *space) allowOverwrite(c *chunk, first, last int, holes int64, how access) error {
	if !sp.mayCopy {
		return nil
	}
	blocks := int64(last - first + 1)
	n := (blocks - holes) * blockSize
	err := sp.allow(n, noWait)
	if err == nil {
		return nil
	}
	if how == noWait {
		return disk.ErrWouldBlock
	}
	inPlace := func() bool {
		return c.file.WritesInPlace(c.lay.dataOff+int64(first)*blockSize, blocks*blockSize)
	}
	if sp.opts.Reserve.Room() < littleRoom && inPlace() || sp.allow(n, mayWait) == nil || inPlace() {
		return nil
	}
	return errCopied
}

// allow returns an error unless Options.Reserve allows n more bytes.
func (sp *space) allow(n int64, how access) error {
	if n == 0 || sp.opts.Reserve == nil {
		return nil
	}
	if sp.lags && sp.budget.Add(-n) < 0 {
		if how == noWait {
			return disk.ErrWouldBlock
		}
		if !sp.renewBudget(n) {
			sp.opts.Reserve.Allow(n) // lets the Reserve record the refusal, and report a full disk
			return errReserved
		}
	}
	if !sp.opts.Reserve.Allow(n) {
		return errReserved
	}
	return nil
}

// renewBudget takes n bytes from a new budget, and reports whether there were enough. It syncs the file system first,
// so that the reported free space is accurate.
func (sp *space) renewBudget(n int64) bool {
	sp.measuring.Lock()
	defer sp.measuring.Unlock()
	if sp.budget.Add(-n) >= 0 { // another writer has renewed it
		return true
	}
	if sp.opts.Reserve.Room() >= n {
		_ = sp.dir.fs.SyncAll(sp.dir.path) // the flush of each file reports its own errors
	}
	room := sp.opts.Reserve.Room()
	if room < n {
		sp.budget.Store(room)
		return false
	}
	sp.budget.Store(room - n)
	return true
}
