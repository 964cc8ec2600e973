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
