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
