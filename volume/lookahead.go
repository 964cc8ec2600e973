package volume

import (
	"context"
	"math"

	"github.com/opencurve/curve-nbd/backend"
)

// A lookahead begins with at most firstAhead chunks. Then it asks for aheadGrowth times as many as the walk has used of
// the last answer, up to maxAhead. So a walk that ends early has not asked for much more than it needed.
const (
	firstAhead  = 128
	aheadGrowth = 8
	maxAhead    = 16 << 10
)

// lookahead speeds up a walk over extents. Most chunks of a thin volume do not exist, and asking about each would cost
// a round trip. So a lookahead asks a backend.Surveyor about many of the coming chunks at once. It lives for one walk
// only, so its answers are never older than the call that returns them. It is nil if it would save nothing.
type lookahead struct {
	walker   *walker
	question backend.Survey
	end      int64
	// only, if set, limits the question to the segments for which it returns true.
	only func(backend.SegmentIndex) bool

	known map[backend.ChunkID][]backend.Extent
	next  int // how many chunks to ask for
}

// lookAhead prepares for a walk over a range.
func (w *walker) lookAhead(q backend.Survey, off, length int64, maxExtents int, only func(backend.SegmentIndex) bool) *lookahead {
	if w.traits.Surveyor == nil || length <= w.geometry.ChunkSize {
		return nil
	}
	q.View = w.id
	return &lookahead{walker: w, question: q, end: off + length, only: only, next: min(maxExtents, firstAhead)}
}

// get returns the extents of the whole chunk at p, or nil if the caller must ask for them itself.
func (a *lookahead) get(ctx context.Context, p place, chunk backend.ChunkRef) []backend.Extent {
	if a == nil || a.walker.router.Fatal() != nil {
		return nil
	}
	if _, asked := a.known[chunk.ID]; !asked {
		if chunks := a.chunksFrom(p); len(chunks) > 1 {
			ctx, stop := a.walker.segments.untilMoved(ctx)
			defer stop()
			a.known, a.next = a.walker.traits.Surveyor.Survey(ctx, a.question, chunks), 0
		}
	}
	a.next = min(a.next+aheadGrowth, maxAhead)
	return a.known[chunk.ID]
}

// chunksFrom returns the next chunks to ask about, beginning with the chunk at p.
func (a *lookahead) chunksFrom(p place) (chunks []backend.ChunkRef) {
	g, segments := a.walker.geometry, a.walker.segments
	for s, first := segments.get(p.Segment), p.Chunk; s != nil; s, first = segments.next(s.Index+1), 0 {
		for i := first; i < len(s.Chunks); i++ {
			at := int64(s.Index)*g.SegmentSize + int64(i)*g.ChunkSize
			if len(chunks) >= a.next || at-at%groupSize(g) >= a.end {
				return chunks
			}
			if a.only != nil && !a.only(s.Index) {
				break
			}
			chunks = append(chunks, s.Chunks[i])
		}
		if s.Index == math.MaxUint32 {
			break
		}
	}
	return chunks
}

// groupSize is the size of the chunks that share stripes, or of one chunk without striping.
func groupSize(g backend.Geometry) int64 { return g.ChunkSize * max(1, g.StripeCount) }
