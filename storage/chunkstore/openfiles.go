package chunkstore

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// A call that fails for lack of a descriptor is repeated up to filesTries times, with filesPause in between.
	filesPause = 10 * time.Millisecond
	filesTries = 200
)

// openFiles opens and closes chunk files, and keeps their number within Options.MaxOpenChunks and within the
// descriptors that the process has left.
type openFiles struct {
	*common
	manifest *manifest
	dir      *directory
	maps     *placeMaps

	// evict closes the file of a chunk unless the chunk is in use.
	evict func(*chunk, eviction) bool

	// opened has the chunks that may have a file open.
	opened       clock
	maxOpen      atomic.Int64 // the present limit; see withFile
	closingFiles atomic.Bool  // a goroutine is closing files for lack of descriptors
}

// outOfFiles says that the process, or the machine, has no file descriptor left.
func outOfFiles(err error) bool { return errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) }

// withFile calls do, which needs a file descriptor. If the process has none left, as with many client connections, it
// closes some chunk files and tries again. It also lowers maxOpen for good.
func (o *openFiles) withFile(do func() error) error { return o.withFileBy(noNewFile, do) }

// withPlacesFile is withFile for a caller that may hold a chunk's mu without its sync. Flushing a chunk could deadlock
// then, so it only closes files that need no sync.
func (o *openFiles) withPlacesFile(do func() error) error { return o.withFileBy(noSync, do) }

func (o *openFiles) withFileBy(how eviction, do func() error) error {
	err := do()
	for try := 0; try < filesTries && outOfFiles(err); try++ {
		// Only one goroutine at a time closes files. It skips those whose flush would need another descriptor.
		if o.closingFiles.CompareAndSwap(false, true) {
			most := max(o.opened.len()*15/16, 1)
			o.maxOpen.Store(int64(most))
			for n := 2 * o.opened.len(); n > 0 && o.opened.len() > most; n-- {
				if c := o.opened.next(); c != nil {
					o.evict(c, how)
				}
			}
			o.closingFiles.Store(false)
		}
		time.Sleep(filesPause)
		err = do()
	}
	return err
}

// makeRoom closes files until no more than maxOpen are open, or all chunks are in use.
func (o *openFiles) makeRoom() {
	// The first choosy tries accept only chunks that need no sync. After that, go around the clock twice, because the
	// first pass may only clear the chunks' used flags.
	const choosy = 32
	most := choosy + 2*o.opened.len()
	for tries := 0; tries < most && int64(o.opened.len()) > o.maxOpen.Load(); tries++ {
		if c := o.opened.next(); c != nil {
			how := syncFirst
			if tries < choosy {
				how = noSync
			}
			o.evict(c, how)
		}
	}
}

func (o *openFiles) openFile(c *chunk) error {
	var f disk.File
	err := o.withFile(func() (err error) {
		f, err = o.dir.fs.Open(c.path)
		return err
	})
	if disk.NotExist(err) {
		return lostFileError{fmt.Errorf("%w: file of %v is missing: %w%s", backend.ErrChecksum, c.id, err, o.manifest.lossAdvice())}
	}
	if err != nil {
		return disk.Error("open "+c.id.String(), err)
	}
	c.file = o.maps.wrap(c, f)
	return nil
}

// reopenFile opens the file again if it was evicted. Caller holds both locks.
func (o *openFiles) reopenFile(c *chunk) error {
	if !c.fileEvicted() {
		return nil
	}
	o.opened.add(c)
	o.makeRoom()
	err := o.openFile(c)
	if err == nil {
		err = o.maps.load(c)
	}
	if err != nil {
		o.closeFile(c)
		o.opened.remove(c)
	}
	return err
}

func (o *openFiles) closeFile(c *chunk) {
	if c.file == nil {
		return
	}
	o.maps.closing(c)
	if err := c.file.Close(); err != nil {
		o.log.Warn("closing a chunk file", "chunk", c.id, "err", err)
	}
	c.file = nil
}

// syncDir syncs the directory of the chunk id. After a failure it fails for all chunks in that
// directory, because the kernel may have dropped any of their names.
func (o *openFiles) syncDir(id backend.ChunkID) error {
	failed := &o.dir.failed[uint8(id)]
	if p := failed.Load(); p != nil {
		return p
	}
	dir, _ := chunkName(id)
	removals := o.dir.removals[uint8(id)].Load()
	if err := o.withFile(func() error { return o.maps.syncDir(id) }); err != nil {
		err = disk.Error("sync the chunk directory "+dir, err)
		if !outOfFiles(err) {
			failed.Store(&poisonError{err: err})
		}
		return err
	}
	o.dir.durable[uint8(id)].Store(removals)
	o.counters.dirSyncs.Add(1)
	return nil
}
