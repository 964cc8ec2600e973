package curvebs

import (
	"bytes"
	"compress/flate"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

// A bookmark finds the chunks that have changed since a pin, after the pin is gone. A chunk has changed if its sn is
// higher than the pin's. That test is not enough, because Curve's client keeps using an old sn while it cannot reach an
// MDS, and may write to a chunk after the transfer has read it. So a bookmark also stores a mark for each chunk, which
// says how its sn compared with the pin's. A chunk whose mark would now be different has changed too. If Curve's client
// was listed (snapshot.Loose), all chunks with the pin's sn count as changed.

var _ backend.Layers = (*chunks)(nil)

// The values of a mark say how the sn of a chunk compares with that of a snapshot.
const (
	markMissing byte = iota
	markLower
	markSame
	markHigher
)

func markFor(chunk, snapshot uint64) byte {
	switch {
	case chunk == 0:
		return markMissing
	case chunk < snapshot:
		return markLower
	case chunk == snapshot:
		return markSame
	}
	return markHigher
}

// marks has the mark of each chunk of a volume, indexed by position. Chunks beyond its end are missing. It is nil if
// the marks are unknown.
type marks []byte

func marksKey(id backend.VolumeID, sn uint64) string {
	return fmt.Sprintf("curvebs/marks/%d/%d", uint64(id), sn)
}

// The record of marks has marksFormat in its first byte, and then the marks, compressed with DEFLATE.
const marksFormat = 1

func (m marks) encode() []byte {
	data := bytes.NewBuffer([]byte{marksFormat})
	w, _ := flate.NewWriter(data, flate.BestCompression) // the level is valid, and a buffer takes every write
	_, _ = w.Write(m)
	_ = w.Close()
	return data.Bytes()
}

// decodeMarks returns nil for a record that is missing, damaged or of a newer release.
func decodeMarks(data []byte) marks {
	compressed, known := bytes.CutPrefix(data, []byte{marksFormat})
	m, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(compressed)), maxChunks+1))
	if !known || err != nil || len(m) > maxChunks {
		return nil
	}
	return m
}

// saveMarks stores the marks of a snapshot as its chunks were when they were read.
func (m *meta) saveMarks(ctx context.Context, f *file, s snapshot) error {
	segments, err := m.Segments(ctx, m.infoOf(f, s).ID)
	if err != nil {
		return err
	}
	all := make(marks, s.Size/f.geometry.ChunkSize)
	for _, segment := range segments {
		sns, err := m.chunks.segmentSNs(ctx, f, f.viewAt(uint32(s.SN)), segment.Index)
		if err != nil {
			return err
		}
		for i, sn := range sns {
			all[int(segment.Index)*len(sns)+i] = markFor(sn, s.SN)
		}
	}
	data := all.encode()
	if len(data) > backend.MaxRecordData { // the next transfer then reads all chunks
		return nil
	}
	_, err = records.Update(ctx, m.opts.Records, marksKey(f.id, s.SN), func(backend.Record) ([]byte, error) { return data, nil })
	return err
}

func (c *Cluster) deleteMarks(ctx context.Context, id backend.VolumeID, sn uint64) {
	_, _ = records.Update(ctx, c.opts.Records, marksKey(id, sn), func(backend.Record) ([]byte, error) { return nil, nil }) // they only take space
}

// marksOf returns the marks of a bookmark.
func (c *Cluster) marksOf(ctx context.Context, f *file, s *snapshot) (marks, error) {
	v := f.viewAt(uint32(s.SN))
	if v.marks.Load() == nil {
		stored, err := c.opts.Records.Record(ctx, marksKey(f.id, s.SN))
		if isUnanswered(err) {
			return nil, err
		}
		v.marks.Store(new(decodeMarks(stored.Data)))
	}
	return *v.marks.Load(), nil
}

// reallocate allocates the segments of a bookmark that Curve's client has freed since. A comparison looks only at
// allocated segments, and would otherwise miss that their chunks are gone.
func (m *meta) reallocate(ctx context.Context, f *file, id backend.VolumeID) error {
	_, sn := id.Split()
	s := m.notesOf(f.id).at(sn)
	if s == nil || !s.Bookmark {
		return nil
	}
	all, err := m.marksOf(ctx, f, s)
	index := backend.SegmentIndex(0)
	for segment := range slices.Chunk(all, f.geometry.ChunksPerSegment()) {
		if err == nil && slices.Max(segment) != markMissing {
			_, err = m.askSegment(ctx, f, index, true, nil)
		}
		index++
	}
	return err
}

// Changes implements backend.Layers. A chunk has changed as a whole, or not at all.
func (c *chunks) Changes(ctx context.Context, id backend.VolumeID, since uint32, chunk backend.ChunkRef) ([]backend.Extent, error) {
	f, err := c.files.get(id)
	if err != nil {
		return nil, errRemoved
	}
	now, err := c.snIn(ctx, f, id, chunk)
	changed := now != 0
	if err == nil && since != 0 {
		changed, err = c.hasChanged(ctx, f, since, chunk, now)
	}
	return []backend.Extent{{Length: chunk.Size, Hole: !changed}}, err
}

// hasChanged reports whether a chunk, whose present sn is now, may differ from its contents in the snapshot since.
func (c *chunks) hasChanged(ctx context.Context, f *file, since uint32, chunk backend.ChunkRef, now uint64) (bool, error) {
	s := c.notesOf(f.id).at(since)
	if s == nil {
		return false, fmt.Errorf("%w: the snapshot of volume %q was removed", backend.ErrInvalid, f.name())
	}
	mark := markFor(now, s.SN)
	if !s.Bookmark {
		return mark == markHigher, nil
	}
	all, err := c.marksOf(ctx, f, s)
	was := markMissing
	if position := chunkPosition(chunk.ID); position < int64(len(all)) {
		was = all[position]
	}
	return all == nil || mark != was || s.Loose && mark == markSame, err
}
