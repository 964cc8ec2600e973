package curvebs

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/internal/each"
)

// A backend.ChunkID has Curve's chunk id in its low bits, and the chunk's position in the volume in its high bits. A
// read of a lazy clone must name that position.
const (
	positionShift = 40
	maxCurveChunk = 1<<positionShift - 1
	maxChunks     = 1 << (64 - positionShift)
)

func curveChunk(id backend.ChunkID) uint64   { return uint64(id) & maxCurveChunk }
func chunkPosition(id backend.ChunkID) int64 { return int64(id >> positionShift) }

// cloneSource is the volume from which a lazy clone takes what it has not written.
type cloneSource struct {
	path     string
	segments map[backend.SegmentIndex]bool // the allocated ones
}

// has says whether the source has data in a segment. s may be nil.
func (s *cloneSource) has(index backend.SegmentIndex) bool { return s != nil && s.segments[index] }

// inspect fetches and checks a volume before its chunks are used. For a lazy clone of a volume, it also fetches the
// source. A clone of a snapshot names no source, because its chunks exist and know where their data is.
func (c *Cluster) inspect(ctx context.Context, f *file) (*curvepb.File, error) {
	described, err := c.lookUpAgain(ctx, f)
	if err == nil {
		err = checkUsable(f.name(), described)
	}
	if err != nil || described.GetState() != curvepb.StateLazyClone || described.GetCloneSource() == "" || f.source.Load() != nil {
		return described, err
	}
	var answer curvepb.OpenResponse // OpenFile changes nothing
	if err := c.mds.call(ctx, curvepb.OpenFile, &curvepb.OpenRequest{Path: f.path.Load(), Version: new(clientVersion)}, &answer); err != nil {
		// The error is not wrapped, because callers would take ErrNotFound for a hole in the clone.
		class := backend.ErrIO
		if errors.Is(err, backend.ErrUnreachable) {
			class = backend.ErrUnreachable
		}
		return nil, fmt.Errorf("%w: the source %q of the lazy clone %q: %v", class, described.GetCloneSource(), f.name(), err)
	}
	source := &cloneSource{path: described.GetCloneSource(), segments: make(map[backend.SegmentIndex]bool)}
	for _, off := range answer.GetSource().GetOffsets() {
		source.segments[backend.SegmentIndex(off/uint64(f.geometry.SegmentSize))] = true
	}
	f.source.Store(source)
	return described, nil
}

// askSegment asks the MDS for a segment. It returns nil if the segment is not allocated. The caller must
// check afterwards that the path still leads to the volume.
func (c *Cluster) askSegment(ctx context.Context, f *file, index backend.SegmentIndex, allocate bool, epoch *uint64) (*backend.Segment, error) {
	if err := f.asking.Acquire(ctx, 1); err != nil {
		return nil, fmt.Errorf("%w: the MDS of CurveBS has not answered for another segment: %w", backend.ErrUnreachable, err)
	}
	defer f.asking.Release(1)
	off := uint64(index) * uint64(f.geometry.SegmentSize)
	var answer curvepb.SegmentResponse
	err := c.mds.call(ctx, curvepb.GetSegment, &curvepb.SegmentRequest{Path: f.path.Load(), Offset: &off, Allocate: &allocate, Epoch: epoch}, &answer)
	if allocate && (err == nil || errors.Is(err, backend.ErrUnreachable)) {
		f.unplaced.note(err)
	}
	if statusOf(err) == curvepb.NotAllocated && !allocate {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	found, perSegment := answer.GetSegment(), f.geometry.ChunksPerSegment()
	if found.GetOffset() != off || len(found.GetChunks()) != perSegment {
		return nil, fmt.Errorf("%w: the MDS of CurveBS answers with %d chunks at offset %d, not %d at %d",
			backend.ErrIO, len(found.GetChunks()), found.GetOffset(), perSegment, off)
	}
	segment := &backend.Segment{Index: index}
	for i, chunk := range found.GetChunks() {
		copyset, ok := copysetID(found.GetPool(), chunk.GetCopyset())
		position := uint64(index)*uint64(perSegment) + uint64(i)
		if !ok || chunk.GetId() > maxCurveChunk || position >= maxChunks {
			return nil, fmt.Errorf("%w: chunk %d in copyset %d of pool %d has numbers that are too large for curve-nbd",
				backend.ErrNotSupported, chunk.GetId(), chunk.GetCopyset(), found.GetPool())
		}
		id := backend.ChunkID(position<<positionShift | chunk.GetId())
		segment.Chunks = append(segment.Chunks, backend.ChunkRef{ID: id, Copyset: copyset, Size: f.geometry.ChunkSize})
	}
	return segment, nil
}

// askSegments returns the allocated segments in [from, to), but at most enough of them. With fill it also allocates the
// segments in which the source of a lazy clone has data, because a chunkserver reads the source only for a chunk of an
// allocated segment. That copies no data, but the pool counts the segments as allocated.
func (c *Cluster) askSegments(ctx context.Context, f *file, from, to backend.SegmentIndex, enough int, fill bool) ([]backend.Segment, error) {
	var all []backend.Segment
	source := f.source.Load()
	for index := from; index < to && len(all) < enough; index++ { // the MDS has no call that lists them
		segment, err := c.askSegment(ctx, f, index, fill && source.has(index), nil)
		if err != nil {
			return nil, fmt.Errorf("segments of volume %q: %w", f.name(), err)
		} else if segment != nil {
			all = append(all, *segment)
		}
	}
	return all, c.confirm(ctx, f, all...)
}

// confirm checks that segments which were asked for by path are those of the volume. It also fetches the peers
// of their copysets, so that their chunks can be used while no MDS answers.
func (c *Cluster) confirm(ctx context.Context, f *file, segments ...backend.Segment) error {
	if _, err := c.lookUpAgain(ctx, f); err != nil {
		return err
	}
	var copysets []backend.CopysetID
	for _, s := range segments {
		for _, chunk := range s.Chunks {
			copysets = append(copysets, chunk.Copyset)
		}
	}
	return c.topology.fetchUnknown(ctx, copysets)
}

// segmentsOf returns a volume, and the number of segments that it or its snapshot has.
func (m *meta) segmentsOf(ctx context.Context, id backend.VolumeID) (*file, backend.SegmentIndex, error) {
	f, err := m.files.get(id)
	if err != nil {
		return nil, 0, err
	}
	described, err := m.inspect(ctx, f)
	if err != nil {
		return nil, 0, err
	}
	_, sn := id.Split()
	if s := m.notesOf(f.id).at(sn); s != nil {
		return f, backend.SegmentIndex(s.Size / f.geometry.SegmentSize), nil
	}
	return f, segmentCount(f, described), nil
}

func segmentCount(f *file, described *curvepb.File) backend.SegmentIndex {
	return backend.SegmentIndex(described.GetLength() / uint64(f.geometry.SegmentSize))
}

// Segments implements backend.Segments. A snapshot has those that its volume has now.
func (m *meta) Segments(ctx context.Context, id backend.VolumeID) ([]backend.Segment, error) {
	f, count, err := m.segmentsOf(ctx, id)
	if err != nil {
		return nil, err
	}
	if err := m.reallocate(ctx, f, id); err != nil {
		return nil, err
	}
	var allocated curvepb.AllocatedResponse
	if err := m.mds.call(ctx, curvepb.GetAllocated, &curvepb.PathRequest{Path: f.path.Load()}, &allocated); err != nil {
		return nil, fmt.Errorf("segments of volume %q: %w", f.name(), err)
	}
	return m.askSegments(ctx, f, 0, count, int(allocated.GetBytes()/uint64(f.geometry.SegmentSize)), false)
}

// SegmentsFrom implements backend.Segments.
func (m *meta) SegmentsFrom(ctx context.Context, id backend.VolumeID, from backend.SegmentIndex) ([]backend.Segment, bool, error) {
	f, count, err := m.segmentsOf(ctx, id)
	if err != nil {
		return nil, false, err
	}
	found, err := m.askSegments(ctx, f, from, count, 1, true)
	return found, len(found) > 0 && found[len(found)-1].Index+1 < count, err
}

// Segment implements backend.Segments. It makes only one call for a hole, because every read of a hole comes here:
// Curve's client may allocate a segment at any time.
func (m *meta) Segment(ctx context.Context, id backend.VolumeID, index backend.SegmentIndex) (backend.Segment, error) {
	f, err := m.files.get(id)
	if err != nil {
		return backend.Segment{}, errRemoved
	}
	segment, err := m.askSegment(ctx, f, index, f.source.Load().has(index), nil)
	if err == nil && segment != nil {
		err = m.confirm(ctx, f, *segment)
	}
	switch {
	case errors.Is(err, backend.ErrNotFound):
		return backend.Segment{}, errRemoved
	case statusOf(err) == curvepb.BadArgument, err == nil && segment == nil: // the first is past the end
		return backend.Segment{}, fmt.Errorf("%w: segment %d of volume %q is not allocated", backend.ErrNotFound, index, f.name())
	case err != nil:
		return backend.Segment{}, deniedAsUnreachable(err)
	}
	return *segment, nil
}

// AllocateSegment implements backend.Segments.
func (m *meta) AllocateSegment(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, index backend.SegmentIndex) (backend.Segment, error) {
	s, err := m.sessionOf(id, epoch)
	if err != nil {
		return backend.Segment{}, err
	}
	for {
		present := s.fence.atMDS.Load()
		segment, err := m.askSegment(ctx, s.file, index, true, s.fence.wire(present))
		if statusOf(err) == curvepb.OldEpoch {
			if err = s.fence.refused(ctx, present); err == nil {
				continue
			}
		}
		if err == nil {
			err = m.confirm(ctx, s.file, *segment)
		}
		if errors.Is(err, backend.ErrNotFound) {
			err = s.fence.lose("it was removed or renamed")
		}
		if err != nil {
			return backend.Segment{}, deniedAsUnreachable(err)
		}
		return *segment, nil
	}
}

// allocateSource allocates the segments in which a lazy clone has data of its source.
func (c *Cluster) allocateSource(ctx context.Context, f *file, described *curvepb.File) error {
	if f.source.Load() == nil {
		return nil
	}
	_, err := c.askSegments(ctx, f, 0, segmentCount(f, described), math.MaxInt, true)
	return err
}

// recheckEvery is how often a reader that finds chunks missing compares their segment with the MDS.
const recheckEvery = time.Second

// checkSegment returns ErrStaleEpoch if a chunk is no longer a part of its volume. Curve's client frees a
// segment that was trimmed as a whole, and the next write gives it other chunks.
func (c *Cluster) checkSegment(ctx context.Context, f *file, chunk backend.ChunkRef) error {
	index := f.segmentOf(chunk)
	now := time.Now()
	last, checked := f.checked.Load(index)
	if !checked || now.Sub(last.(checkedSegment).at) >= recheckEvery {
		ctx, cancel := context.WithTimeout(ctx, recheckEvery/4)
		defer cancel()
		segment, err := c.askSegment(ctx, f, index, false, nil)
		// A segment that is freed reads as zeros, like its missing chunk. Without an MDS nobody can allocate one.
		state := checkedSegment{at: now}
		if err == nil && segment != nil {
			state.chunks = segment.Chunks
		}
		f.checked.Store(index, state)
		last = state
	}
	if chunks := last.(checkedSegment).chunks; chunks != nil && !slices.Contains(chunks, chunk) {
		f.checked.Delete(index)
		return fmt.Errorf("%w: another client has freed segment %d of volume %q, and written to it again", backend.ErrStaleEpoch, index, f.name())
	}
	return nil
}

type checkedSegment struct {
	at     time.Time
	chunks []backend.ChunkRef // nil if they are unknown
}

// Copyset implements backend.Segments.
func (m *meta) Copyset(ctx context.Context, id backend.CopysetID) (backend.Copyset, error) {
	peers, err := m.topology.freshPeers(ctx, id)
	return backend.Copyset{ID: id, Peers: each.Map(peers, func(s *server) backend.ServerID { return s.id })}, err
}
