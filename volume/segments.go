package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
)

// segmentMap has the segments that an open knows, and the copysets that they are on. A segment may be replaced, but is
// never removed.
type segmentMap struct {
	*common
	segmentTable

	// reloads limits how often a snapshot that gets no answer lists its segments.
	reloads rate.Sometimes

	mu sync.Mutex // guards all below
	// former has the segments that moves have replaced.
	former []*backend.Segment
	// witnesses has one chunk of each copyset of the volume, to which proofs and claims are addressed. The first is on
	// the copyset that gave the last proof.
	witnesses []backend.ChunkRef
	copysets  map[backend.CopysetID]struct{}
}

// addSegment adds or replaces an allocated segment. A move gives a segment chunks with higher ids, so addSegment
// ignores one with lower ids than it knows: that is a late answer of Meta.
func (m *segmentMap) addSegment(s *backend.Segment) {
	m.router.DistrustLeaders() // a move may have filled the chunks without the router seeing it
	m.mu.Lock()
	defer m.mu.Unlock()
	if known := m.get(s.Index); known != nil && m.traits.Pools != nil && known.Chunks[0].ID > s.Chunks[0].ID {
		return
	} else if known != nil && known.Chunks[0].ID < s.Chunks[0].ID {
		m.former = append(m.former, known)
	}
	m.add(s)
	m.addWitnesses(s)
}

// excludeWitnesses chooses the witnesses anew, from all segments except those of the steps, which are sorted.
func (m *segmentMap) excludeWitnesses(steps []backend.MoveStep) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.witnesses = nil
	clear(m.copysets)
	for _, s := range m.without(each.Map(steps, func(step backend.MoveStep) backend.Segment { return *m.get(step.From.Index) })) {
		m.addWitnesses(&s)
	}
}

func (m *segmentMap) addWitnesses(s *backend.Segment) {
	for _, chunk := range s.Chunks {
		if _, known := m.copysets[chunk.Copyset]; !known {
			m.copysets[chunk.Copyset] = struct{}{}
			m.witnesses = append(m.witnesses, chunk)
		}
	}
}

// witnessesFrom returns at most n witnesses, from the i-th on.
func (m *segmentMap) witnessesFrom(i, n int) []backend.ChunkRef {
	m.mu.Lock()
	defer m.mu.Unlock()
	i = min(i, len(m.witnesses))
	return slices.Clone(m.witnesses[i:min(i+n, len(m.witnesses))])
}

// prefer puts the witness on a copyset first.
func (m *segmentMap) prefer(id backend.CopysetID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.IndexFunc(m.witnesses, func(w backend.ChunkRef) bool { return w.Copyset == id }); i > 0 {
		m.witnesses[0], m.witnesses[i] = m.witnesses[i], m.witnesses[0]
	}
}

// lookUp asks Meta for a segment. It returns nil if the segment is not allocated.
func (m *segmentMap) lookUp(ctx context.Context, q question) (*backend.Segment, error) {
	var s backend.Segment
	var err error
	if q.topic == topicSpace {
		s, err = m.meta.AllocateSegment(ctx, m.id, m.epoch, q.segment)
	} else {
		s, err = m.meta.Segment(ctx, m.id, q.segment)
	}
	switch {
	case q.topic == topicSegment && errors.Is(err, backend.ErrNotFound):
		return nil, m.checkLayout(ctx)
	case err != nil:
		return nil, fmt.Errorf("segment %d of %v: %w", q.segment, m.id, err)
	}
	if err := m.checkLayout(ctx); err != nil {
		return nil, err
	}
	m.addSegment(&s)
	return &s, nil
}

// holeEnd returns the end of the hole that covers an unallocated segment, at most end.
func (m *segmentMap) holeEnd(index backend.SegmentIndex, end int64) int64 {
	if next := m.next(index); next != nil {
		return min(end, int64(next.Index)*m.geometry.SegmentSize)
	}
	return end
}

// segmentTable has the allocated segments of a volume, and needs memory only for those. It is a
// tree whose nodes have 64 branches, as high as the largest index needs. Readers take no lock, as
// entries never move.
type segmentTable struct {
	root atomic.Pointer[segmentNode]
	mu   sync.Mutex // serialises add
}

const (
	branchBits = 6
	branches   = 1 << branchBits
)

// segmentNode has either segments, at height 0, or nodes below it.
type segmentNode struct {
	height   int
	segments []atomic.Pointer[backend.Segment]
	below    []atomic.Pointer[segmentNode]
}

func newSegmentNode(height int) *segmentNode {
	if height == 0 {
		return &segmentNode{segments: make([]atomic.Pointer[backend.Segment], branches)}
	}
	return &segmentNode{height: height, below: make([]atomic.Pointer[segmentNode], branches)}
}

// covers reports whether a tree with this root is high enough for index.
func (n *segmentNode) covers(index backend.SegmentIndex) bool {
	return uint64(index)>>(branchBits*(n.height+1)) == 0
}

// branch returns the branch of a node that leads to index.
func (n *segmentNode) branch(index backend.SegmentIndex) int {
	return int(index >> (branchBits * n.height) % branches)
}

// get returns a segment, or nil.
func (t *segmentTable) get(index backend.SegmentIndex) *backend.Segment {
	n := t.root.Load()
	if n == nil || !n.covers(index) {
		return nil
	}
	for n.height > 0 {
		n = n.below[n.branch(index)].Load()
		if n == nil {
			return nil
		}
	}
	return n.segments[n.branch(index)].Load()
}

// next returns the first segment at or after an index, or nil.
func (t *segmentTable) next(from backend.SegmentIndex) *backend.Segment {
	n := t.root.Load()
	if n == nil || !n.covers(from) {
		return nil
	}
	return n.next(from)
}

func (n *segmentNode) next(from backend.SegmentIndex) *backend.Segment {
	for b := n.branch(from); b < branches; b++ {
		if n.height == 0 {
			if s := n.segments[b].Load(); s != nil {
				return s
			}
			continue
		}
		if below := n.below[b].Load(); below != nil {
			if s := below.next(from); s != nil {
				return s
			}
		}
		from = 0 // later branches are searched from their start
	}
	return nil
}

// add adds a segment.
func (t *segmentTable) add(s *backend.Segment) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.root.Load()
	if n == nil {
		n = newSegmentNode(0)
	}
	for !n.covers(s.Index) {
		higher := newSegmentNode(n.height + 1)
		higher.below[0].Store(n)
		n = higher
	}
	t.root.Store(n)
	for n.height > 0 {
		at := &n.below[n.branch(s.Index)]
		if at.Load() == nil {
			at.Store(newSegmentNode(n.height - 1))
		}
		n = at.Load()
	}
	n.segments[n.branch(s.Index)].Store(s)
}
