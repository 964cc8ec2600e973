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

// chunk is one chunk in memory. It has two locks; take sync before mu. A field that both guard is changed with both
// held, and may be read with either. The fields above the locks are constant.
type chunk struct {
	id   backend.ChunkID
	lay  layout
	path string
	// upper says that the chunk is a layer above version 0: see stack.go.
	upper bool
	// replicated is Options.Replicated.
	replicated bool

	// sync is held to rewrite the header or the table, to sync the file, and to create, remove or close it. It is held
	// during disk IO, so Try never waits for it.
	sync fastMutex
	// mu orders changes and reads. It is held shared during reads, and exclusively during writes to
	// the page cache, but never during a sync.
	mu fastRWMutex

	// These fields are guarded by both locks. If a dirty chunk has no file, the file was synced and closed to free a
	// descriptor, and is opened again when it is needed.
	file  disk.File
	state chunkState
	vol   *volume
	// age and token are those in the age sector of the file.
	age, token uint64
	// tableLagged says that the file was dirty when it was loaded, and that its last writer did not store the table
	// with each flush. The table may then lack changes that were flushed.
	tableLagged bool
	// gone says that the chunk was removed from memory. A goroutine that finds it set must look the chunk up again.
	gone bool

	// The fields from here to queued are guarded by mu. table is nil if it was evicted (see table.go), or if the chunk
	// is absent.
	table table
	// tableSum is the checksum of the table in the file. It is 0, for unknown, if the table in
	// memory differs.
	tableSum uint32
	// mapped says that the file has a map of places, and masked that its header announces masks.
	mapped, masked bool
	// unchecked has the blocks whose table entries may not match their data because of a crash: see check.go.
	unchecked blockSet
	suspects  suspects
	// slots has, for each table page, its copy in the shadow, if there is one. Invariant: if the shadow follows the
	// chunk, every page that differs from the file has a copy.
	slots []shadowSlot
	// dirtyPages has a bit for each page of table that differs from the file.
	dirtyPages uint32
	// duePages has a bit for each dirty page that the next flush must write. The other dirty pages can wait until the
	// chunk is cleaned, because recovery can compute them from the data. That is not possible for allocated blocks of
	// zeros: without their entry, they look like holes. A holder of sync may change dirtyPages and duePages with mu
	// held shared.
	duePages uint32
	// newBlocks says that the next flush must sync the file before it writes the table. It is set when an upper layer
	// gets a block that it inherited until now: an entry whose data is missing after a crash would look like a freed
	// block. It is also set when blocks become suspect, so that their list is durable before their new checksums. A
	// holder of sync may change it with mu held shared.
	newBlocks bool
	// hiding has the blocks of an upper layer that the change in progress has turned into zeros: see writeHiding.
	hiding blockRange
	// merging says that a merge is writing to the chunk. It may use the reserved space, because it frees more than it
	// takes.
	merging bool
	// uncopied has the blocks that changed while a merge copies this layer into the one below. It is nil at other
	// times.
	uncopied []bool
	intents  chunkIntents
	// gen counts the changes of the chunk.
	gen uint64
	// queued says that the chunk is in its volume's list of dirty chunks, or that a flush run has taken it from there
	// and not yet begun to flush it. That run may change it with mu held shared.
	queued bool

	// The fields from here to entryDirty are guarded by sync. flushedGen is the value of gen that the last successful
	// flush covered.
	flushedGen uint64
	// synced says that the file has been synced since its header or table was last written.
	synced bool
	// sealed says that the seal has been written: see format.go.
	sealed bool
	// entryDirty says that the file was created or removed, and its directory has not been synced since.
	entryDirty bool

	// poison is set when a sync fails, and cleared when the file is removed.
	poison atomic.Pointer[poisonError]

	misses misses

	// touched is common.tick at the last change.
	touched atomic.Uint32
	// used says that the chunk was used since the hand of a clock last passed it.
	used atomic.Bool
	// clockPos is the chunk's position in each clock, counted from 1, or 0 if it is not in that clock. Each element is
	// guarded by the mu of its clock.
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

// touch marks c as used. It reads the flag first, because an unconditional store would invalidate the cache line on
// other cores.
func (c *chunk) touch() {
	if !c.used.Load() {
		c.used.Store(true)
	}
}
