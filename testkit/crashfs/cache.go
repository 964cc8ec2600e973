package crashfs

// DropCache forgets what a failed sync has left in the cache, as FADV_DONTNEED does. Dirty data stays.
func (f *file) DropCache() error {
	if f.fs.dead.Load() {
		return ErrDead
	}
	d := f.fs.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	d.used -= d.allocated(f.ino)
	for _, u := range f.ino.units {
		if !u.dirty {
			u.cached, u.pending = u.durable, nil
		}
	}
	d.used += d.allocated(f.ino)
	if size := f.ino.size; !size.dirty {
		f.ino.size = sizes{cached: size.durable, durable: size.durable}
	}
	return nil
}

// DirectSector is the atomic unit of the disk.
func (f *file) DirectSector() int64 { return int64(f.fs.disk.opts.Unit) }

// WriteThrough writes whole units, and syncs only these and the size. A hook sees a write, and then a sync.
func (f *file) WriteThrough(p []byte, off int64) error {
	if _, err := f.WriteAt(p, off); err != nil {
		return err
	}
	if err := f.fs.before(Call{Op: OpSyncData, Path: f.path, Off: off, Len: len(p)}); err != nil {
		return err
	}
	d := f.fs.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	for size, end := int64(d.opts.Unit), off+int64(len(p)); off < end; off += size {
		if u := f.ino.units[off/size]; u != nil && u.dirty {
			u.durable, u.dirty, u.pending = u.cached, false, nil
		}
	}
	f.ino.size = sizes{cached: f.ino.size.cached, durable: f.ino.size.cached}
	return nil
}

// WriteThroughAsync has the effect of WriteThrough: this disk has no threads to spare.
func (f *file) WriteThroughAsync(p []byte, off int64) error { return f.WriteThrough(p, off) }

// Uncached takes all data for evicted that has no unsynced change, so that tests go through direct reads.
func (f *file) Uncached(off, length int64) (missing int64) {
	d := f.fs.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	for size, end := int64(d.opts.Unit), off+length; off < end; off += size {
		if u := f.ino.units[off/size]; u == nil || !u.dirty {
			missing += size
		}
	}
	return missing
}

// HoleAt counts whole units.
func (f *file) HoleAt(off, length int64) (hole int64) {
	d := f.fs.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	for size := int64(d.opts.Unit); hole < length; hole += size - (off+hole)%size {
		if u := f.ino.units[(off+hole)/size]; u != nil && u.cached != nil {
			break
		}
	}
	return min(hole, length)
}

// ReadDirect reads whole units. Where a failed sync has left data only in the cache, it returns what the disk has.
func (f *file) ReadDirect(p []byte, off int64) error {
	if _, err := f.ReadAt(p, off); err != nil {
		return err
	}
	d := f.fs.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	for size := int64(d.opts.Unit); len(p) > 0; p, off = p[size:], off+size {
		if u := f.ino.units[off/size]; u != nil && !u.dirty {
			clear(p[copy(p[:size], u.durable):size])
		}
	}
	return nil
}

func (*file) WritesInPlace(int64, int64) bool { return true }
func (*file) ExpectSize(int64)                {}
func (*file) Preallocate(int64)               {}
func (*file) SyncDescriptor() (int, bool)     { return 0, false }
func (*FS) MayCopy(string) bool               { return false }
func (*FS) SpaceLags(string) bool             { return false }

func (f *file) WriteUncached(p []byte, off int64) error {
	_, err := f.WriteAt(p, off)
	return err
}
