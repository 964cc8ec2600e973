package places

import (
	"errors"

	"github.com/opencurve/curve-nbd/storage/disk"
)

// Uncached implements disk.File. A file of places that is not open counts as uncached, because opening it drops its
// cache.
func (f *File) Uncached(off, length int64) (missing int64) {
	m := f.mapping.Load()
	if m == nil {
		return f.File.Uncached(off, length)
	}
	for p := range f.pieces(m, off, length) {
		n := p.to - p.from
		_ = f.withPiece(p, off, ifOpen, func(in disk.File, at int64) error {
			n = in.Uncached(at, n)
			return nil
		})
		missing += n
	}
	return missing
}

// HoleAt implements disk.File. It reports no holes in a file with a map, which may have data in places where its home
// has a hole.
func (f *File) HoleAt(off, length int64) int64 {
	if f.mapping.Load() != nil {
		return 0
	}
	return f.File.HoleAt(off, length)
}

// AddReads adds the direct reads for a range to a disk.Reads, one for each piece at home or in places. disk.Reads.Add
// calls it.
func (f *File) AddReads(to *disk.Reads, b []byte, off int64) error {
	m := f.mapping.Load()
	if m == nil {
		to.Add(f.File, b, off)
		return nil
	}
	for p := range f.pieces(m, off, int64(len(b))) {
		err := f.withPiece(p, off, ifExists, func(in disk.File, at int64) error {
			to.Add(in, b[p.from:p.to], at)
			return nil
		})
		if err != nil {
			return err
		}
	}
	to.Then(func() { f.applyMasks(m, b, off) })
	return nil
}

// QueueRead implements disk.ReadQueue.Add for a range that lies in one open file, and has no masks.
func (f *File) QueueRead(to *disk.ReadQueue, slot int, b []byte, off int64) error {
	m := f.mapping.Load()
	if m == nil {
		return to.Add(slot, f.File, b, off)
	}
	for i := range f.placed(m, off, int64(len(b))) {
		if m.masks[i] != (mask{}) {
			return errors.ErrUnsupported
		}
	}
	for p := range f.pieces(m, off, int64(len(b))) {
		if p.to-p.from == int64(len(b)) {
			return f.withPiece(p, off, ifOpen, func(in disk.File, at int64) error { return to.Add(slot, in, b, at) })
		}
	}
	return errors.ErrUnsupported
}

// withPiece calls do with the file that has a piece of the range at off, and the piece's offset in that file.
func (f *File) withPiece(p piece, off int64, how access, do func(in disk.File, at int64) error) error {
	if p.place == 0 {
		return do(f.File, off+p.from)
	}
	in, err := f.pool.files.use(p.place.file(), how)
	if err != nil {
		return err
	}
	defer in.done()
	return do(in.File, p.place.offset()+p.off)
}

// WriteUncached implements disk.File. A file with a map uses the page cache.
func (f *File) WriteUncached(b []byte, off int64) error {
	if f.mapping.Load() == nil {
		return f.File.WriteUncached(b, off)
	}
	_, err := f.WriteAt(b, off)
	return err
}

// WriteThrough and WriteThroughAsync are refused, because those of the home file would bypass the map.
func (*File) WriteThrough([]byte, int64) error      { return errors.ErrUnsupported }
func (*File) WriteThroughAsync([]byte, int64) error { return errors.ErrUnsupported }
