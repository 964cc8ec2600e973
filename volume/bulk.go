package volume

import (
	"cmp"
	"context"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
)

// Long work has up to bulkDepth copies of bulkPiece bytes under way, and lists bulkPage extents at a time.
const (
	bulkDepth = 32
	bulkPiece = 256 << 10
	bulkPage  = 16 << 10
)

// Progress hears how many bytes of long work are done, one call after the other. It must not block.
type Progress func(done, total int64)

// bulk is work on all that is not a hole in a list of extents.
type bulk struct {
	size int64
	// depth replaces bulkDepth, unless it is 0.
	depth int
	// list returns up to bulkPage extents from off on.
	list func(ctx context.Context, off, length int64) ([]backend.Extent, error)
	work func(ctx context.Context, off, end int64) error
}

// run lists twice, the first time for the total: the list may be too long to keep.
func (b bulk) run(ctx context.Context, progress Progress) error {
	var mu sync.Mutex // guards done
	var done, total int64
	if err := b.eachPiece(ctx, func(off, end int64) { total += end - off }); err != nil {
		return err
	}
	progress(0, total)
	pieces, running := errgroup.WithContext(ctx)
	pieces.SetLimit(cmp.Or(b.depth, bulkDepth))
	err := b.eachPiece(running, func(off, end int64) {
		pieces.Go(func() error {
			if err := b.work(running, off, end); err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			done += end - off
			progress(min(done, total), total)
			return nil
		})
	})
	return cmp.Or(pieces.Wait(), err)
}

func (b bulk) eachPiece(ctx context.Context, do func(off, end int64)) error {
	for at := int64(0); at < b.size; {
		page, err := b.list(ctx, at, b.size-at)
		if err != nil {
			return err
		}
		for off, end := range rangesOf(page, at, false) {
			for ; off < end && ctx.Err() == nil; off += bulkPiece {
				do(off, min(end, off+bulkPiece))
			}
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		at += lengthOf(page)
	}
	return nil
}
