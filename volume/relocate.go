package volume

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// The readers of a snapshot, including open clones, are not told when its volume moves to another pool. They notice
// when the old chunks refuse them, or do not answer because their pool was removed. They then ask the MDS where the
// chunks are, and repeat the operation there. The owner of the volume does the same if it switches a segment while one
// of its listings is in progress.

const (
	// checkMovedAfter is how long an operation waits before the MDS is asked, and reloadEvery how often that is repeated.
	checkMovedAfter = 300 * time.Millisecond
	reloadEvery     = 5 * time.Second
)

// segmentOfChunk returns the present or former segment that has a chunk, and the chunk's index in it. The segment is nil if
// this open does not know the chunk.
func (m *segmentMap) segmentOfChunk(chunk backend.ChunkRef) (_ *backend.Segment, i int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	has := func(s *backend.Segment) bool { // the ids of a segment's chunks are consecutive
		i = int(chunk.ID - s.Chunks[0].ID)
		return i >= 0 && i < len(s.Chunks)
	}
	for _, s := range m.former {
		if has(s) {
			return s, i
		}
	}
	for s := m.next(0); s != nil; s = m.next(s.Index + 1) {
		if has(s) {
			return s, i
		} else if s.Index == math.MaxUint32 {
			break
		}
	}
	return nil, 0
}

func (m *segmentMap) replacements() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.former)
}

// successor returns the chunk that has replaced chunk in a move, or chunk itself if this open knows of no replacement.
func (m *segmentMap) successor(chunk backend.ChunkRef) backend.ChunkRef {
	if m.replacements() == 0 {
		return chunk
	} else if s, i := m.segmentOfChunk(chunk); s != nil {
		return m.get(s.Index).Chunks[i]
	}
	return chunk
}

// findSuccessor is successor for a chunk that has refused an operation. It asks the MDS, and retries while wanted
// returns true.
func (m *segmentMap) findSuccessor(ctx context.Context, chunk backend.ChunkRef, wanted func() bool) (backend.ChunkRef, error) {
	old, i := m.segmentOfChunk(chunk)
	if next := m.successor(chunk); next != chunk || old == nil {
		return next, nil
	}
	var now backend.Segment
	err := m.retryMeta(wanted, func() (err error) {
		now, err = m.meta.Segment(ctx, m.id, old.Index)
		return err
	})
	if errors.Is(err, backend.ErrNotFound) {
		return chunk, nil
	} else if err != nil {
		return chunk, err
	}
	if m.relocates { // an owner that has lost the volume must not learn where it could still write
		m.addSegment(&now)
	}
	return now.Chunks[i], nil
}

// reload lists the segments of a snapshot again. It ignores errors, because it is called repeatedly.
func (m *segmentMap) reload(ctx context.Context) {
	segments, _ := m.meta.Segments(ctx, m.id)
	for i := range segments {
		m.addSegment(&segments[i])
	}
}

// waitsForMovedChunk says whether a piece waits for a chunk that has moved. It does not block.
func (p *piece) waitsForMovedChunk() bool {
	m := p.req.pipeline.segments
	if !m.relocates || Now().Sub(p.sentAt) < checkMovedAfter {
		return false
	}
	m.reloads.Do(func() { m.resolvers.Go(func() { m.reload(m.ctx) }) })
	return m.successor(p.op.Chunk) != p.op.Chunk
}

// relocate takes over a failed piece if its chunk may have moved, and reports whether it did. In the background, it
// sends the piece to the new chunk, or else fails it.
func (p *piece) relocate() bool {
	r, pl := p.req, p.req.pipeline
	if !pl.relocates || pl.router.Fatal() != nil || !errors.Is(p.op.Err, backend.ErrStaleEpoch) && pl.segments.successor(p.op.Chunk) == p.op.Chunk {
		return false
	}
	pl.resolvers.Go(func() {
		wanted := func() bool { return pl.waitsTooLong(r, question{topic: topicSegment}) == nil }
		next, err := pl.segments.findSuccessor(pl.ctx, p.op.Chunk, wanted)
		if next != p.op.Chunk {
			p.op.Chunk, p.op.Err, p.sentAt = next, nil, Now()
			pl.dispatcher.submitPiece(p)
			return
		}
		p.op.Err = cmp.Or(err, p.op.Err)
		if errors.Is(p.op.Err, backend.ErrStaleEpoch) { // the snapshot was removed
			pl.router.FailAll(p.op.Err)
		}
		r.pieceDone(p, Now())
	})
	return true
}

// untilMoved returns a context for a call to the chunks of a snapshot. If the call is slow, the segments are reloaded,
// and the context ends once some of them have moved.
func (m *segmentMap) untilMoved(ctx context.Context) (_ context.Context, stop func()) {
	if !m.relocates {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	before := m.replacements()
	timer := time.AfterFunc(checkMovedAfter, func() {
		defer cancel()
		m.reload(ctx)
		for m.replacements() == before && waits.Sleep(ctx, reloadEvery) {
			m.reload(ctx)
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel()
	}
}

// askAbout repeats a call about a chunk while its copyset has no leader, and follows the chunk to another pool.
func (m *segmentMap) askAbout(ctx context.Context, chunk backend.ChunkRef, ask func(context.Context, backend.ChunkRef) error) error {
	for {
		asking, stop := m.untilMoved(ctx)
		if m.relocates {
			chunk = m.successor(chunk)
		}
		err := m.router.Retry(asking, func() error { return ask(asking, chunk) })
		moved := asking.Err() != nil
		stop()
		switch {
		case err == nil || ctx.Err() != nil:
			return err
		case moved:
			continue
		case !errors.Is(err, backend.ErrStaleEpoch) || m.traits.Pools == nil || m.follows || m.router.Fatal() != nil:
			return err
		}
		next, failure := m.findSuccessor(ctx, chunk, func() bool { return ctx.Err() == nil })
		if next == chunk {
			return cmp.Or(failure, err)
		}
		chunk = next
	}
}
