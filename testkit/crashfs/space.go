package crashfs

// SetFree changes the capacity so that this many bytes are free, as if another program had taken the rest. A
// negative number removes the bound. The capacity outlasts a crash.
func (f *FS) SetFree(bytes int64) {
	d := f.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	d.opts.Capacity = 0
	if bytes >= 0 {
		d.opts.Capacity = max(d.used+bytes, 1)
	}
}

// Free returns the free bytes, or -1 if the capacity has no bound.
func (f *FS) Free() int64 {
	d := f.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.opts.Capacity == 0 {
		return -1
	}
	return max(d.opts.Capacity-d.used, 0)
}
