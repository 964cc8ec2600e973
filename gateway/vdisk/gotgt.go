package vdisk

// Gotgt is a Disk with the methods of api.RemoteBackingStore of github.com/gostor/gotgt, whose Sync has
// another signature.
type Gotgt struct{ Disk *Disk }

// ReadAt is that of the Disk.
func (g Gotgt) ReadAt(p []byte, off int64) (int, error) { return g.Disk.ReadAt(p, off) }

// WriteAt is that of the Disk.
func (g Gotgt) WriteAt(p []byte, off int64) (int, error) { return g.Disk.WriteAt(p, off) }

// Sync is that of the Disk. The number is 0; gotgt ignores it.
func (g Gotgt) Sync() (int, error) { return 0, g.Disk.Sync() }

// Unmap is Trim of the Disk, in bytes. The number is 0.
func (g Gotgt) Unmap(off, length int64) (int, error) { return 0, g.Disk.Trim(off, length) }
