package places

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const fileSuffix = ".places"

func fileName(number int) string { return fmt.Sprintf("%08d%s", number, fileSuffix) }

// files opens the files of a pool when they are needed, and keeps about Options.MaxOpen of them open. A missing file
// reads as zeros, which then fail their checksums.
type files struct {
	fs   disk.FS
	dir  string
	opts Options
	// failed is called when a sync of a file fails.
	failed func(number int)

	// mu guards open. It is never held during IO.
	mu   sync.Mutex
	open map[int]*file
	// initialPlaces has, by the number of a file, how many places it had when it was first opened.
	initialPlaces sync.Map
	// writingOut ensures that only one file at a time is in writeOut.
	writingOut waits.Mutex
}

// file is a file of places that is open, or being opened.
type file struct {
	disk.File // set before ready
	number    int
	ready     atomic.Bool
	opening   waits.Mutex
	// users is a reference count: one for each caller of use, and one while the file is in files.open. The file is
	// closed when it reaches 0.
	users atomic.Int32

	// changes counts the direct writes and the blocks that were written to the page cache. synced is the value of
	// changes that the last successful sync covered. Invariant: synced <= changes.
	changes, synced atomic.Uint64
	// syncing is held during a sync, and guards failure. Linux reports a failed writeback only once, but several
	// chunks may have changes in the file. So all later syncs fail too, and the file stays open.
	syncing waits.Mutex
	failure error
}

// access says what use does with a file that is not open.
type access uint8

const (
	ifOpen   access = iota // return disk.ErrWouldBlock
	ifExists               // open it, and return fs.ErrNotExist if it is missing
	orCreate
)

func (d *files) list() (numbers []int, err error) {
	names, err := d.fs.ReadDir(d.dir)
	if err != nil && !disk.NotExist(err) {
		return nil, disk.Error("list "+d.dir, err)
	}
	for _, name := range names {
		n, err := strconv.Atoi(strings.TrimSuffix(name, fileSuffix))
		if err == nil && n > 0 && n < maxFiles && name == fileName(n) {
			numbers = append(numbers, n)
		}
	}
	return numbers, nil
}

// use returns the file with this number. It stays open until the caller calls done.
func (d *files) use(number int, how access) (*file, error) {
	d.mu.Lock()
	f := d.open[number]
	if how == ifOpen && (f == nil || !f.ready.Load()) {
		d.mu.Unlock()
		return nil, disk.ErrWouldBlock
	}
	if f == nil {
		f = &file{number: number}
		f.users.Store(1)
		d.open[number] = f
	}
	f.users.Add(1)
	d.mu.Unlock()
	if f.ready.Load() {
		return f, nil
	}
	d.makeRoom()
	if err := d.openFile(f, how); err != nil {
		f.done()
		return nil, err
	}
	return f, nil
}

func (f *file) done() {
	if f.users.Add(-1) == 0 && f.ready.Load() {
		_ = f.Close() // its changes were synced, or are no longer needed
	}
}

func (d *files) openFile(f *file, how access) error {
	f.opening.Lock()
	defer f.opening.Unlock()
	if f.ready.Load() {
		return nil
	}
	err := d.opts.WithFile(func() (err error) {
		name := d.dir + "/" + fileName(f.number)
		if f.File, err = disk.OpenStored(d.fs, name); err == nil {
			d.measure(f.number, f.File)
		} else if disk.NotExist(err) {
			d.measure(f.number, nil)
		}
		if disk.NotExist(err) && how == orCreate {
			f.File, err = d.create(name)
		}
		return err
	})
	f.ready.Store(err == nil)
	return err
}

// create makes a file with a durable name. A file whose name may not be durable is removed again.
func (d *files) create(name string) (disk.File, error) {
	if err := errors.Join(d.fs.MkdirAll(d.dir), d.fs.SyncDir(path.Dir(d.dir))); err != nil {
		return nil, err
	}
	f, err := d.fs.Create(name)
	if err != nil {
		return nil, err
	}
	f.Preallocate(fileBytes)
	if err := d.fs.SyncDir(d.dir); err != nil {
		return nil, errors.Join(err, f.Close(), d.fs.Remove(name))
	}
	return f, nil
}

// makeRoom closes a file if too many are open. It syncs one only if all that are idle have changes.
func (d *files) makeRoom() {
	if changed := d.closeIdle(); changed != nil {
		_ = d.sync(changed, changed.changes.Load()) // the chunks get the error
		d.closeIdle()
	}
}

// closeIdle closes idle, synced files until at most MaxOpen are open. If that is not enough, it returns an idle file
// with unsynced changes, if there is one.
func (d *files) closeIdle() (changed *file) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for number, f := range d.open {
		switch {
		case len(d.open) <= d.opts.MaxOpen:
			return nil
		case f.users.Load() > 1:
		case f.changes.Load() != f.synced.Load():
			changed = f
		default:
			delete(d.open, number)
			f.done()
		}
	}
	return changed
}

// remove removes a file in which no place is in use. It does not matter if a crash brings the file back.
func (d *files) remove(number int) error {
	if err := d.fs.Remove(d.dir + "/" + fileName(number)); err != nil && !disk.NotExist(err) {
		return err
	}
	d.mu.Lock()
	f := d.open[number]
	delete(d.open, number)
	d.mu.Unlock()
	if f != nil {
		f.done()
	}
	return nil
}

func (d *files) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, f := range d.open {
		f.done()
	}
	clear(d.open)
}

// read fills p from the places that begin with first, from off on.
func (d *files) read(first Place, p []byte, off int64) error {
	f, err := d.use(first.file(), ifExists)
	if errors.Is(err, fs.ErrNotExist) {
		clear(p)
		return nil
	}
	if err != nil {
		return err
	}
	defer f.done()
	return readOrZeros(f, p, first.offset()+off)
}

// readOrZeros fills p from f. Bytes beyond the end of the file read as zeros.
func readOrZeros(f io.ReaderAt, p []byte, off int64) error {
	n, err := f.ReadAt(p, off)
	if err == io.EOF {
		clear(p[n:])
		return nil
	}
	return err
}

// unsynced identifies what a sync has to cover: the changes of the file in, up to the count upTo. The zero value needs
// no sync.
type unsynced struct {
	in   *file
	upTo uint64
}

// write writes part of a payload, bypassing the page cache. Normally it leaves the sync to the caller, so that several
// payloads can share it. But if chunks have many unsynced changes in the file, a sync would make the raft log wait for
// all of them. Then write makes only its own range durable, at once.
func (d *files) write(first Place, p []byte) (unsynced, error) {
	f, err := d.use(first.file(), orCreate)
	if err != nil {
		return unsynced{}, err
	}
	defer f.done()
	if synced := f.synced.Load(); f.changes.Load()-synced > fewChanges {
		if err := f.File.WriteThrough(p, first.offset()); !errors.Is(err, errors.ErrUnsupported) {
			return unsynced{}, err
		}
	}
	if _, err := f.WriteDirect(p, first.offset()); err != nil {
		return unsynced{}, err
	}
	return unsynced{f, f.changes.Add(1)}, nil
}

const (
	// fewChanges is the most unsynced changes that a file may have for a payload to share their sync.
	fewChanges = 64
	// pieceChanges is about how many changed blocks a sync submits to the disk at once.
	pieceChanges = 256
)

// sync makes the first upTo changes of a file durable.
func (d *files) sync(f *file, upTo uint64) error {
	d.mu.Lock()
	if d.open[f.number] != f {
		d.mu.Unlock()
		return nil // it was synced before it was closed, or it was removed
	}
	f.users.Add(1)
	d.mu.Unlock()
	defer f.done()
	f.syncing.Lock()
	defer f.syncing.Unlock()
	if f.synced.Load() >= upTo {
		return nil
	}
	changes := f.changes.Load()
	if f.failure == nil {
		f.failure = d.writeOut(f, int64(changes-f.synced.Load())/pieceChanges)
	}
	if f.failure == nil {
		f.failure = f.SyncData()
	}
	if f.failure != nil {
		d.failed(f.number)
		return fmt.Errorf("sync %s: %w", fileName(f.number), f.failure)
	}
	f.synced.Store(changes)
	return nil
}

// writeOut writes the changes of a file to the disk in pieces, before it is synced. A sync alone queues thousands of
// scattered blocks at once, and the raft log waits behind them.
func (d *files) writeOut(f *file, pieces int64) error {
	if pieces == 0 {
		return nil
	}
	d.writingOut.Lock()
	defer d.writingOut.Unlock()
	piece := max(maxRun/(pieces+1), pieceChanges*blockSize/Size) * Size
	for off := int64(0); off < fileBytes; off += piece {
		if err := f.WriteOut(off, min(piece, fileBytes-off)); err != nil {
			return err
		}
	}
	return nil
}

// free gives the blocks of places back to the file system.
func (d *files) free(run Run) error {
	if run.Count == maxRun {
		return d.remove(run.First.file())
	}
	f, err := d.use(run.First.file(), orCreate) // a payload may be about to create it, with all its blocks
	if err != nil {
		return err
	}
	defer f.done()
	if err := f.PunchHole(run.First.offset(), run.Bytes()); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}
