package repository

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/gateway/backup/objects"
)

// batchFrames is how many frames are read, hashed and compressed in parallel.
const batchFrames = 16

var zeros [frameSize]byte

func isZero(data []byte) bool { return bytes.Equal(data, zeros[:len(data)]) }

// writeRegion updates region n of the manifest. found has the frames that have changed or, if w.changes is nil, those
// that are allocated.
func (w *writer) writeRegion(ctx context.Context, n int64, found frameSet) error {
	before := w.m.Regions[n]
	mend := before.usesAny(w.avoid)
	if w.changes != nil && len(found) == 0 && !mend {
		return nil
	}
	old, err := w.readIndex(ctx, w.m, n)
	if err != nil && !isLost(err) && !errors.Is(err, objects.ErrArchived) {
		return err
	}
	allocated := found
	if w.changes != nil {
		if allocated, err = Extents(w.source.Allocation).frames(ctx, n, w.m.Snapshot.Size); err != nil {
			return err
		}
	}
	next, toRead := index{}, []int(nil)
	for _, f := range slices.Sorted(maps.Keys(allocated)) {
		e, had := old[f]
		if had && !w.avoid[e.Pack] {
			next[f] = e
		}
		if found[f] || w.avoid[e.Pack] || old == nil { // nil: the index is lost or archived
			toRead = append(toRead, f)
		}
	}
	for batch := range slices.Chunk(toRead, batchFrames) {
		if err := w.writeFrames(ctx, n, batch, next); err != nil {
			return err
		}
	}
	switch {
	case len(next) == 0:
		delete(w.m.Regions, n)
	case mend || !maps.Equal(old, next):
		data, g := next.encode()
		if g.Index, err = w.packer.add(ctx, compress(nil, data)); err != nil {
			return err
		}
		w.m.Regions[n] = g
	}
	return nil
}

// frame is a frame that is being prepared for a pack. Its buffers are reused.
type frame struct {
	plain, compressed []byte
	sum               frameSum
	zero, same        bool
}

// writeFrames reads the frames with these numbers, adds to the packs those that differ from their entries in x, and
// updates x.
func (w *writer) writeFrames(ctx context.Context, n int64, numbers []int, x index) error {
	var reads errgroup.Group
	for i, number := range numbers {
		reads.Go(func() error { return w.batch[i].load(ctx, w.source, w.m.rangeOf(n, number, 1), x[number].sum) })
	}
	if err := reads.Wait(); err != nil {
		return err
	}
	for i, number := range numbers {
		switch f := &w.batch[i]; {
		case f.zero:
			delete(x, number)
		case !f.same:
			at, err := w.packer.add(ctx, f.compressed)
			if err != nil {
				return err
			}
			x[number] = entry{at, f.sum}
		}
	}
	w.unsaved += int64(len(numbers)) * frameSize
	w.journal.Progress(w.m.rangeOf(n, numbers[len(numbers)-1], 1).Offset, w.m.Snapshot.Size)
	return nil
}

func (f *frame) load(ctx context.Context, source Source, at Range, before frameSum) error {
	if f.plain == nil {
		f.plain = make([]byte, frameSize)
	}
	clear(f.plain[at.Length:])
	if err := source.Read(ctx, f.plain[:at.Length], at.Offset); err != nil {
		return fmt.Errorf("read %d bytes at %d of the snapshot: %w", at.Length, at.Offset, err)
	}
	f.zero = isZero(f.plain)
	if f.zero {
		return nil
	}
	f.sum = frameSum(sumOf(f.plain))
	f.same = f.sum == before
	if !f.same {
		f.compressed = compress(f.compressed, f.plain)
	}
	return nil
}
