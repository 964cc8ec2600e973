package repository

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/volume/copier"
)

// One request fetches up to spanSize bytes of a pack, also across gaps: requests cost time and money.
const (
	spanSize    = 4 << 20
	spanGap     = 256 << 10
	spansAtOnce = 8
	// framesAtOnce is how many frames of a span are decoded and used at a time.
	framesAtOnce = 8
)

// Damage is what a backup has lost of its volume.
type Damage struct {
	Bytes int64 `json:"bytes"`
	// Ranges ascend. If there are too many, the last one covers the rest and what lies between.
	Ranges []Range `json:"ranges"`
}

func (d *Damage) add(lost []Range) {
	sum := d.forCopier()
	sum.Add(Damage{Ranges: lost}.forCopier().Ranges...)
	*d = damageOf(sum)
}

func (d Damage) forCopier() copier.Damage {
	c := copier.Damage{Bytes: d.Bytes}
	for _, r := range d.Ranges {
		c.Ranges = append(c.Ranges, copier.Range(r))
	}
	return c
}

func damageOf(c copier.Damage) Damage {
	d := Damage{Bytes: c.Bytes}
	for _, r := range c.Ranges {
		d.Ranges = append(d.Ranges, Range(r))
	}
	return d
}

func (d Damage) String() string {
	const shown = 5
	var parts []string
	for _, r := range d.Ranges[:min(shown, len(d.Ranges))] {
		parts = append(parts, fmt.Sprintf("%d+%d", r.Offset, r.Length))
	}
	if len(d.Ranges) > shown {
		parts = append(parts, "more")
	}
	return fmt.Sprintf("%d bytes of the volume are lost (offset+length: %s)", d.Bytes, strings.Join(parts, ", "))
}

// span is a part of a pack with the frames in it.
type span struct {
	packRange
	frames []int
}

func (x index) spans() (spans []*span) {
	frames := x.frames()
	slices.SortFunc(frames, func(a, b int) int {
		return cmp.Or(strings.Compare(x[a].Pack, x[b].Pack), cmp.Compare(x[a].Offset, x[b].Offset))
	})
	s := &span{}
	for _, f := range frames {
		e := x[f]
		if e.Pack != s.Pack || e.Offset > s.Offset+s.Length+spanGap || s.Length >= spanSize || len(s.frames) >= regionFrames/spansAtOnce {
			s = &span{packRange: e.packRange}
			spans = append(spans, s)
		}
		s.Length, s.frames = max(s.Length, e.Offset+e.Length-s.Offset), append(s.frames, f)
	}
	return spans
}

// open decodes one frame of the span, or returns nil if it is damaged. data is what the store has returned for the
// span.
func (s *span) open(with sealer, data []byte, e entry) []byte {
	from := e.Offset - s.Offset
	if from+e.Length > int64(len(data)) {
		return nil
	}
	plain, err := with.open(data[from:from+e.Length], frameSize)
	if err != nil || len(plain) != frameSize || frameSum(sumOf(plain)) != e.sum {
		return nil
	}
	return plain
}

// readFrames calls use, concurrently, for the frames in x of region n. It returns those that are lost, in order.
func (r *Repository) readFrames(ctx context.Context, m *Manifest, n int64, x index, use func(data []byte, off int64) error) (lost []Range, err error) {
	var mu sync.Mutex // guards lost
	reads, ctx := errgroup.WithContext(ctx)
	for _, s := range x.spans() {
		// A span counts with its bytes in the pack or with its frames, so that both stay bounded.
		weight := min(spanSize, max(s.Length, int64(len(s.frames))*spanSize/framesAtOnce))
		if r.spanBytes.Acquire(ctx, weight) != nil {
			return nil, cmp.Or(reads.Wait(), context.Cause(ctx))
		}
		reads.Go(func() error {
			defer r.spanBytes.Release(weight)
			var err error
			for try := 0; try < 2 && len(s.frames) > 0 && err == nil; try++ { // see twice
				s.frames, err = r.readSpan(ctx, m, n, x, s, use)
			}
			if len(s.frames) > 0 && err == nil { // The next backup must not refer to this pack. A reader may lack write access.
				_ = r.markDamaged(ctx, m.Series, s.Pack)
			}
			mu.Lock()
			defer mu.Unlock()
			for _, f := range s.frames {
				lost = append(lost, m.rangeOf(n, f, 1))
			}
			return err
		})
	}
	err = reads.Wait()
	sortRanges(lost)
	return lost, err
}

func sortRanges(all []Range) {
	slices.SortFunc(all, func(a, b Range) int { return cmp.Compare(a.Offset, b.Offset) })
}

// readSpan is readFrames for one span.
func (r *Repository) readSpan(ctx context.Context, m *Manifest, n int64, x index, s *span, use func(data []byte, off int64) error) (lost []int, _ error) {
	with := r.sealer(packObject(m.Series, s.Pack))
	data, err := r.store.Get(ctx, with.object, s.Offset, s.Length)
	if err != nil && !isLost(err) {
		return nil, err
	}
	var mu sync.Mutex // guards lost
	uses, running := errgroup.WithContext(ctx)
	uses.SetLimit(framesAtOnce)
	for _, f := range s.frames {
		uses.Go(func() error {
			if running.Err() != nil {
				return context.Cause(running)
			} else if plain := s.open(with, data, x[f]); plain != nil {
				at := m.rangeOf(n, f, 1)
				return use(plain[:at.Length], at.Offset)
			}
			mu.Lock()
			defer mu.Unlock()
			lost = append(lost, f)
			return nil
		})
	}
	if err := uses.Wait(); err != nil {
		return nil, err
	}
	return lost, nil
}
