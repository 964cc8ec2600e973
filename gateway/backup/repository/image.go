package repository

import (
	"context"
	"fmt"
	"strconv"

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sync/singleflight"

	"github.com/opencurve/curve-nbd/backend"
)

// An Image caches 16 MiB of frames, and about as much again for the indexes of 16 GiB. Each cache runs up to
// fetchesAtOnce fetches.
const (
	keptFrames    = 128
	keptIndexes   = 64
	fetchesAtOnce = 16
)

// Image reads a backup at any offset. Beyond its end it has zeros. Methods may be called concurrently. They
// return ErrChecksum or ErrNotFound for what is lost.
type Image struct {
	repo    *Repository
	m       *Manifest
	indexes *cache[index]
	frames  *cache[[]byte]
}

// Image does no IO.
func (r *Repository) Image(m *Manifest) *Image {
	return &Image{repo: r, m: m, indexes: newCache[index](keptIndexes), frames: newCache[[]byte](keptFrames)}
}

// Read fills data.
func (i *Image) Read(ctx context.Context, data []byte, off int64) error {
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(fetchesAtOnce)
	for len(data) > 0 {
		number, from := off/frameSize, off%frameSize
		part := data[:min(int64(len(data)), frameSize-from)]
		reads.Go(func() error {
			frame, err := i.frame(ctx, number)
			if frame == nil {
				clear(part)
			} else {
				copy(part, frame[from:])
			}
			return err
		})
		data, off = data[len(part):], off+int64(len(part))
	}
	return reads.Wait()
}

// frame returns the frame with this number, counted from the start of the volume, or nil if it has only zeros.
func (i *Image) frame(ctx context.Context, number int64) ([]byte, error) {
	x, err := i.index(ctx, number/regionFrames)
	e, has := x[int(number%regionFrames)]
	if !has {
		return nil, err
	}
	return i.frames.get(ctx, number, func() ([]byte, error) {
		with := i.repo.sealer(packObject(i.m.Series, e.Pack))
		data, err := i.repo.store.Get(ctx, with.object, e.Offset, e.Length)
		if err != nil {
			return nil, err
		}
		if plain := (&span{packRange: e.packRange}).open(with, data, e); plain != nil {
			return plain, nil
		}
		return nil, damaged(with.object)
	})
}

func (i *Image) index(ctx context.Context, n int64) (index, error) {
	if _, has := i.m.Regions[n]; !has {
		return nil, nil
	}
	return i.indexes.get(ctx, n, func() (index, error) { return i.repo.readIndex(ctx, i.m, n) })
}

// Extents is an Extents whose holes are the frames of zeros.
func (i *Image) Extents(ctx context.Context, off, length int64, limit int) (found []backend.Extent, _ error) {
	for end := off + length; off < end && len(found) <= limit; {
		x, err := i.index(ctx, off/regionSize)
		if err != nil {
			return nil, err
		}
		step := int64(frameSize)
		if x == nil {
			step = regionSize
		}
		_, has := x[int(off%regionSize/frameSize)]
		to := min(end, (off/step+1)*step)
		found, off = backend.AppendExtent(found, to-off, !has), to
	}
	return found[:min(len(found), limit)], nil
}

// Empty says whether the manifest alone shows that a range has only zeros.
func (i *Image) Empty(off, end int64) bool {
	for n := off / regionSize; n*regionSize < end; n++ {
		if _, has := i.m.Regions[n]; has {
			return false
		}
	}
	return true
}

// cache keeps the most recently used values. Concurrent callers that want the same value share one fetch.
type cache[V any] struct {
	kept    *lru.Cache[int64, V]
	flights singleflight.Group
	slots   *semaphore.Weighted
}

func newCache[V any](size int) *cache[V] {
	kept, _ := lru.New[int64, V](size) // fails only without a size
	return &cache[V]{kept: kept, slots: semaphore.NewWeighted(fetchesAtOnce)}
}

// get returns when ctx ends, even if a directory hangs. fetch has to use the same ctx.
func (c *cache[V]) get(ctx context.Context, key int64, fetch func() (V, error)) (none V, _ error) {
	if v, has := c.kept.Get(key); has {
		return v, nil
	}
	flight := c.flights.DoChan(strconv.FormatInt(key, 10), func() (v any, err error) {
		if err = c.slots.Acquire(ctx, 1); err == nil {
			defer c.slots.Release(1)
			var fetched V
			if fetched, err = fetch(); err == nil {
				c.kept.Add(key, fetched)
				return fetched, nil
			}
		}
		if ctx.Err() != nil { // other callers that share this fetch must retry
			err = fmt.Errorf("%w: a fetch was interrupted: %v", backend.ErrUnreachable, err)
		}
		return nil, err
	})
	select {
	case got := <-flight:
		if got.Err != nil {
			return none, got.Err
		}
		return got.Val.(V), nil
	case <-ctx.Done():
		return none, fmt.Errorf("%w: no answer from the backup: %v", backend.ErrUnreachable, ctx.Err())
	}
}
