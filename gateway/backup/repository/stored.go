package repository

import (
	"context"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend/curvefit"
	"github.com/opencurve/curve-nbd/volume/copier"
)

// A backup has no frames of zeros. But on some releases of CurveBS, zeros last only where they were written. So the
// manifest says which chunks the snapshot had stored, and a restore there writes those as a whole.
//
// The list is an optional field that is never taken from the previous manifest, so a release that does not know it
// cannot leave a wrong one. Without it, a restore writes all chunks.
const (
	chunkSize   = curvefit.Chunk
	chunkFrames = chunkSize / frameSize
)

// noteStored fills in Manifest.Stored.
func (w *writer) noteStored(ctx context.Context) error {
	stored := []Range{}
	for off, size := int64(0), w.m.Snapshot.Size; off < size; {
		extents, err := w.source.Allocation(ctx, off, size-off, scanPage)
		if err != nil {
			return err
		}
		for _, e := range extents {
			from := off / chunkSize * chunkSize
			off += e.Length
			to := (off + chunkSize - 1) / chunkSize * chunkSize
			switch last := len(stored) - 1; {
			case e.Hole:
			case last >= 0 && stored[last].Offset+stored[last].Length >= from:
				stored[last].Length = to - stored[last].Offset
			default:
				stored = append(stored, Range{from, to - from})
			}
		}
	}
	w.m.Stored = stored
	return nil
}

// hasStored says whether the snapshot may have stored anything in the chunk at an offset.
func (m *Manifest) hasStored(off int64) bool {
	i, _ := slices.BinarySearchFunc(m.Stored, off, func(r Range, off int64) int {
		if r.Offset+r.Length <= off {
			return -1
		}
		return 1
	})
	return off < m.Snapshot.Size && (m.Stored == nil || i < len(m.Stored) && m.Stored[i].Offset <= off)
}

// storedBefore counts the bytes of those chunks before an offset.
func (m *Manifest) storedBefore(end int64) (n int64) {
	for off := int64(0); off < min(end, m.Snapshot.Size); off += chunkSize {
		if m.hasStored(off) {
			n += chunkSize
		}
	}
	return n
}

// readChunks is like readFrames, but passes whole chunks to use, with zeros where the backup has no frame.
func (r *Repository) readChunks(ctx context.Context, m *Manifest, n int64, x index, use copier.Use) (lost []Range, err error) {
	var mu sync.Mutex // guards lost
	chunks, ctx := errgroup.WithContext(ctx)
	chunks.SetLimit(curvefit.ChunksAtOnce)
	for first := 0; first < regionFrames; first += chunkFrames {
		begin, part := m.rangeOf(n, first, 0).Offset, maps.Clone(x)
		maps.DeleteFunc(part, func(frame int, _ entry) bool { return frame < first || frame >= first+chunkFrames })
		if len(part) == 0 && !m.hasStored(begin) {
			continue
		}
		chunks.Go(func() error {
			chunk := make([]byte, chunkSize)
			missing, err := r.readFrames(ctx, m, n, part, func(data []byte, off int64) error {
				copy(chunk[off-begin:], data)
				return nil
			})
			if err != nil {
				return err
			}
			mu.Lock()
			lost = append(lost, missing...)
			mu.Unlock()
			return use(chunk, begin)
		})
	}
	err = chunks.Wait()
	sortRanges(lost)
	return lost, err
}
