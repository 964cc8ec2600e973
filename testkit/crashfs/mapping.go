package crashfs

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/storage/disk"
)

// Mmap returns memory that lasts across Kill, but not across Crash. Reads and writes of the file do not share it.
func (f *file) Mmap(off int64, length int) (disk.Mapping, error) {
	if f.fs.dead.Load() {
		return disk.Mapping{}, ErrDead
	}
	d := f.fs.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mapped == nil {
		d.mapped = map[mappedRange][]byte{}
	}
	at := mappedRange{f.ino, off}
	if d.mapped[at] == nil {
		d.mapped[at] = make([]byte, length)
	}
	return disk.Mapping{Bytes: d.mapped[at], Unmap: func() error { return nil }}, nil
}

type mappedRange struct {
	ino *inode
	off int64
}

// detachMappings hides from the next process what a killed one still stores.
func (d *platter) detachMappings() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for at, bytes := range d.mapped {
		d.mapped[at] = slices.Clone(bytes)
	}
}

// CacheID changes with each Crash.
func (f *FS) CacheID(string) string { return fmt.Sprintf("%p", f.disk) }
