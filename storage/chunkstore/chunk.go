package chunkstore

import (
	"fmt"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// chunkState is the state of an open chunk:
//
//	          first change                     idle, closing
//	absent ──────────────────► dirty ───────────────────────────────► cleaning
//	   ▲     file created,     ▲   │ whole chunk trimmed                 │
//	   │     dirty at once     │   ▼                                     │ header
//	   ├───────────────────────┼── any                                   │ synced
//	   │                       │ first change: mark synced               ▼
//	   └───────────────────────┴─────────────────────────────────────── clean
//
// Only a dirty chunk may be changed in place.
type chunkState uint8

const (
	// stateAbsent: no file; reads as zeros.
	stateAbsent chunkState = iota
	// stateDirty: the header says dirty. Any part of the changes may be on the disk.
	stateDirty
	// stateCleaning: the header is being rewritten as clean; changes wait.
	stateCleaning
	// stateClean: header, table and data are on the disk and agree.
	stateClean
)

// chunk is one chunk in memory. Lock sync before mu. A field that both guard is changed with both
// held, and read with either.
type chunk struct {
	id   backend.ChunkID
	lay  layout
	path string
	// upper: c is a layer above version 0; see stack.
	upper bool
	// replicated is Options.Replicated.
	replicated bool

	// sync is held, also during disk IO, to rewrite header or table, to sync, and to make, remove
	// or close the file. Try never waits for it.
	sync fastMutex
	// mu orders changes and reads. It is held shared during reads, and exclusively during writes to
	// the page cache, but never during a sync.
	mu fastRWMutex

	// Guarded by both. A dirty chunk without a file is durable: the file was closed to make room,
	// and is opened again when it is needed.
	file  disk.File
	state chunkState
	vol   *volume
	// age and token are those in the age sector of the file.
	age, token uint64
	// tableLagged: the file was found dirty, and its table may lack changes that were flushed.
	tableLagged bool
	// gone: the chunk was removed from memory. Look it up again.
	gone bool

	// Guarded by mu. table is nil if it was evicted: see table.go.
	table table
	// tableSum is the checksum of the table in the file. It is 0, for unknown, if the table in
	// memory differs.
	tableSum uint32
	// mapped: the file has a map of places. masked: its header says that it may have masks.
	mapped, masked bool
	// unchecked has the blocks whose entries may not match their data, since a crash: see check.go.
	unchecked blockSet
	suspects  suspects
	// slots has the copy in the shadow of each table page that has one. Invariant: if the shadow follows the chunk, every
	// page that differs from the file has one.
	slots []shadowSlot
	// dirtyPages has a bit for each page of table that differs from the file.
	dirtyPages uint32
	// duePages are the dirty pages that the next flush writes. The others can wait until the chunk
	// is cleaned, because reconcile can compute them. It cannot do so for blocks of zeros that have
	// space: without their entry they look like holes. The holder of sync may change bits of
	// dirtyPages and duePages with mu held shared.
	duePages uint32
	// newBlocks: an upper layer has blocks that it inherited at the last flush. Their data must be
	// durable before their entries are: an entry over data that is missing looks like a freed
	// block. The same order holds for new suspect blocks. The holder of sync may change it with mu held shared.
	newBlocks bool
	// hiding has the blocks of an upper layer that became zeros in the present change.
	hiding blockRange
	// merging: a block is being merged into c. It may use the space that is reserved, since that
	// frees more.
	merging bool
	// uncopied has the blocks that a merge still has to copy down; nil without one.
	uncopied []bool
	// gen counts changes.
	gen uint64
	// queued: the chunk is in its volume's list of dirty chunks, or about to be flushed from it.
	// The holder of sync may change it with mu held shared.
	queued bool

	// Guarded by sync.
	flushedGen uint64
	// synced: the whole file was synced since header or table were last written without a sync.
	synced bool
	// sealed: the seal is written.
	sealed bool
	// entryDirty: the file was created or removed, and the directory is not synced yet.
	entryDirty bool

	// poison is set when a sync fails, and cleared when the file is removed.
	poison atomic.Pointer[poisonError]

	misses misses

	// touched is common.tick at the last change.
	touched atomic.Uint32
	// used says that the chunk was used since a clock last came by.
	used atomic.Bool
	// clockPos is the chunk's position in each clock, from 1; 0 for none. The clock guards it.
	clockPos [clocks]int
	// dirtyPos is the position in volume.dirty, -1 for none; guarded by volume.mu.
	dirtyPos int
}

// poisonError is the error of a failed sync. All later flushes of the chunk return it.
type poisonError struct{ err error }

func (p *poisonError) Error() string {
	return "an earlier sync failed and the disk may have dropped data: " + p.err.Error()
}

func (p *poisonError) Unwrap() []error { return []error{backend.ErrIO, p.err} }

// checkOwner refuses an operation if volume or chunk size are not the chunk's. Caller holds mu.
func (c *chunk) checkOwner(ref backend.ChunkRef, vol backend.VolumeID) error {
	if c.vol.id != vol {
		return fmt.Errorf("%w: %v belongs to %v, not %v", backend.ErrInvalid, c.id, c.vol.id, vol)
	}
	if c.lay.size != ref.Size {
		return fmt.Errorf("%w: %v is of %d bytes, the operation says %d", backend.ErrInvalid, c.id, c.lay.size, ref.Size)
	}
	return nil
}

// setEntry changes a table entry. Caller holds mu exclusively.
func (c *chunk) setEntry(block int, sum uint32) {
	c.unchecked.remove(block)
	if c.uncopied != nil {
		c.uncopied[block] = true
	}
	was := c.table.entry(block)
	if was == sum {
		return
	}
	c.table.set(block, sum)
	c.tableSum = 0
	c.dirtyPages |= 1 << (block / entriesPerPage)
	if was == zeroBlockSum || sum == zeroBlockSum {
		c.duePages |= 1 << (block / entriesPerPage)
	}
	if was == 0 && c.upper {
		c.duePages |= 1 << (block / entriesPerPage)
		c.newBlocks = true
	}
	if sum == zeroBlockSum && c.upper {
		c.hiding.add(block)
	}
}

// queue adds c to the dirty chunks of its volume. Caller holds mu exclusively, or shared together with sync.
func (c *chunk) queue() {
	if !c.queued && !c.gone {
		c.queued = true
		c.vol.addDirty(c)
	}
}

// touch marks c as used. It loads first, because a store would take the cache line from other
// cores.
func (c *chunk) touch() {
	if !c.used.Load() {
		c.used.Store(true)
	}
}
