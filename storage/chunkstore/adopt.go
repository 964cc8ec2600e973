package chunkstore

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/places"
)

// SubmitPlaced is Submit for a write whose data the raft log has already stored in places, at least in part. The chunk
// adopts these places, and writes only the rest. The caller must hold the places until the write is complete.
func (s *Store) SubmitPlaced(op *backend.Op, placed places.Extent) {
	covered := op.Kind == backend.OpWrite && placed.Off >= op.Off && placed.Off+placed.Bytes() <= op.Off+op.Len
	if !covered || placed.Count == 0 || s.opts.Layers {
		s.submit(change{Op: op})
		return
	}
	s.submit(change{Op: op, placed: &placed})
}

// adopt applies a write whose extent placed is already in places. It writes the unaligned ends, points the chunk's map
// to the places, and returns the chunk.
func (w *writer) adopt(op *backend.Op, placed *places.Extent) (*chunk, error) {
	c, err := w.lockForChange(op)
	if err != nil {
		return nil, err
	}
	defer c.mu.Unlock()
	if err := w.cache.files.maps.begin(c); err != nil {
		return c, err
	}
	from, to := placed.Off-op.Off, placed.Off+placed.Bytes()-op.Off
	if from > 0 {
		err = w.write(c, op.Data[:from], op.Off, mayWait)
	}
	if to < op.Len && err == nil {
		err = w.write(c, op.Data[to:], op.Off+to, mayWait)
	}
	if err != nil {
		return c, err
	}
	c.mappedFile().Adopt(*placed)
	for i, sum := range placed.Sums {
		block := int(placed.Off/blockSize) + i
		c.setEntry(block, max(sum, 1)) // as blockSum
		c.clearSuspect(block)
	}
	w.syncer.changed(c)
	return c, nil
}
