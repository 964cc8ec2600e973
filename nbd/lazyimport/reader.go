package lazyimport

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// statusTimeout is how long a client's block status waits for the source.
const statusTimeout = 2 * time.Second

// Or returns the function for gateway.Options.Backup. That function serves importing volumes from their sources, and
// passes all others to backups.
func (all *Sources) Or(backups func(backend.VolumeInfo) volume.Backup) func(backend.VolumeInfo) volume.Backup {
	return func(v backend.VolumeInfo) volume.Backup {
		if !v.Importing() {
			return backups(v)
		}
		s, release := all.acquire(v)
		return reader{s, release}
	}
}

// reader is the volume.Backup of one open of a volume.
type reader struct {
	source  *source
	release func()
}

// Read reads from the source. For a range that is already copied it returns volume.ErrFilled, and the volume reads its
// own chunks again. Returning zeros would be wrong, because the task may have filled the block since the volume looked
// at its layers.
func (r reader) Read(ctx context.Context, data []byte, off int64) error {
	o, err := r.source.origin(ctx)
	if err != nil {
		return err
	}
	var found []byte
	if end := min(off+int64(len(data)), o.Size); end <= o.Copied {
		return volume.ErrFilled
	} else if off < end {
		found, err = r.source.read(ctx, off, end)
	}
	clear(data[copy(data, found):])
	return err
}

// Extents does not wait for a source that is away. It reports data instead, which is never wrong.
func (r reader) Extents(ctx context.Context, off, length int64, maxExtents int) (found []backend.Extent, _ error) {
	o, err := r.source.origin(ctx)
	if err != nil {
		return nil, err
	}
	brief, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	add := func(length int64, hole bool) {
		if length > 0 {
			found, off = backend.AppendExtent(found, length, hole), off+length
		}
	}
	end := off + length
	_, away := r.source.all.outages.Get(r.source.volume.ID)
	for !away && off < min(end, o.Size) && len(found) <= maxExtents {
		some, err := r.source.extents(brief, off, min(end, o.Size))
		for _, e := range some {
			add(e.Length, e.Hole)
		}
		away = err != nil
	}
	add(min(end, roundUp(o.Size, blockSize))-off, false)
	add(end-off, true)
	return found[:min(len(found), max(1, maxExtents))], nil
}

func (r reader) Empty(off, _ int64) bool {
	size := r.source.cached().Size
	return size > 0 && off >= size
}

func (r reader) Close() { r.release() }
