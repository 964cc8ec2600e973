package volume

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvefit"
)

var (
	errNoTrim     = fmt.Errorf("%w: this storage cannot free a part of a volume, so it has no trim", backend.ErrNotSupported)
	errNoFastZero = fmt.Errorf("%w: this storage zeroes a range by writing zeros, which is not fast", backend.ErrNotSupported)
)

const (
	// maxPartialWrites bounds the blocks that are being read, modified and written, and so their memory.
	maxPartialWrites = 256
	// zeroWrites and zeroBytes bound the writes of zeros that one request has in flight.
	zeroWrites, zeroBytes = 8, curvefit.ChunksAtOnce * curvefit.Chunk
)

// zeros is the payload of those writes. It has the size of a chunk, since a smaller first write to a chunk may cost as
// much as a whole one.
var zeros [curvefit.Chunk]byte

// blockWriter emulates what a backend lacks (backend.Lacks): it writes a part of a block by read-modify-write, and
// zeroes a range by writing zeros. An encrypted volume needs the former too, with sectors as its blocks.
//
// Every change locks its blocks, even a change of whole blocks. Otherwise a concurrent partial write could put back the
// old bytes that it has read. On a backend that does not number changes, the lock also keeps a resent write from
// undoing a later one.
type blockWriter struct {
	*common
	segments   *segmentMap
	submitPart func(*Request) // see pipeline.submitPart

	size    int64 // of a block
	locks   rangeLocks
	partial chan struct{} // has an element for each partial write
}

// newBlockWriter returns nil for a volume that needs none.
func newBlockWriter(v *common, segments *segmentMap, submitPart func(*Request)) *blockWriter {
	size := int64(sectorSize)
	if v.traits.WholeBlocks || v.traits.NoTrim || v.traits.DirtyHoles {
		size = v.geometry.BlockSize
	} else if v.cipher == nil {
		return nil
	}
	return &blockWriter{common: v, segments: segments, size: size, partial: make(chan struct{}, maxPartialWrites), submitPart: func(r *Request) {
		r.covered = true
		submitPart(r)
	}}
}

// isWhole reports whether the backend can make a change as it is.
func (b *blockWriter) isWhole(r *Request) bool {
	return (r.Off|r.Len)%b.size == 0 && (r.Op == backend.OpWrite || !b.traits.NoTrim && !b.traits.DirtyHoles)
}

func (b *blockWriter) down(off int64) int64 { return off &^ (b.size - 1) }
func (b *blockWriter) up(off int64) int64   { return b.down(off + b.size - 1) }

// divert locks the blocks of a change until it is complete. It returns false if the change can take the normal path at
// once. Otherwise it serves the change in the background.
func (b *blockWriter) divert(r *Request) bool {
	if r.covered || r.lock != nil || !r.Op.Changes() {
		return false
	}
	lock, earlier := b.locks.enqueue(b.down(r.Off), b.up(r.Off+r.Len))
	r.lock = lock
	if len(earlier) == 0 && b.isWhole(r) {
		return false
	}
	b.resolvers.Go(func() {
		for _, other := range earlier {
			other.released.Wait()
		}
		if err := b.change(r); err != nil {
			r.fail(err)
		}
		r.complete()
	})
	return true
}

// change serves r as a part of its first block, whole blocks, and a part of its last block.
func (b *blockWriter) change(r *Request) error {
	end := r.Off + r.Len
	from := min(b.up(r.Off), end)
	to := max(b.down(end), from)
	if err := b.changePart(r, r.Off, from); err != nil {
		return err
	}
	if err := b.changeBlocks(r, from, to); err != nil {
		return err
	}
	return b.changePart(r, to, end)
}

// changePart changes a range within one block.
func (b *blockWriter) changePart(r *Request, off, end int64) error {
	if off == end {
		return nil
	}
	b.partial <- struct{}{}
	defer func() { <-b.partial }()
	at, block := b.down(off), make([]byte, b.size)
	hole, err := b.read(r, at, block)
	if err != nil || hole && b.skipsHoles(r) {
		return err
	}
	if part := block[off-at : end-at]; r.Op == backend.OpWrite {
		copy(part, r.Data[off-r.Off:])
	} else {
		clear(part)
	}
	return b.write(r, at, block)
}

func (b *blockWriter) changeBlocks(r *Request, off, end int64) error {
	switch {
	case off == end:
		return nil
	case r.Op == backend.OpWrite:
		return b.write(r, off, r.Data[off-r.Off:end-r.Off])
	case b.traits.NoTrim, b.traits.DirtyHoles:
		return b.writeZeros(r, off, end)
	}
	all := parts{of: r}
	part := all.add(r.Op, off, end-off, nil)
	part.Flags, part.hides = r.Flags, r.hides
	b.submitPart(part)
	return all.wait()
}

// skipsHoles reports whether a change may skip the chunks that do not exist. Only zeroing may, and only on a backend
// where the rest of a chunk still reads as zeros after a write has created it.
func (b *blockWriter) skipsHoles(r *Request) bool { return !r.needsSpace() && !b.traits.DirtyHoles }

// writeZeros zeroes whole blocks.
func (b *blockWriter) writeZeros(r *Request, off, end int64) error {
	all := parts{of: r}
	holes := missingChunks{writer: b, request: r, block: make([]byte, b.size)}
	for writes, bytes := 0, int64(0); off < end; {
		p := locate(b.geometry, off, end)
		if b.skipsHoles(r) {
			to, err := holes.skip(p, end)
			if err != nil {
				_ = all.wait()
				return err
			}
			if to > off {
				off = to
				continue
			}
		}
		n := min(p.Len, int64(len(zeros)))
		if writes == zeroWrites || bytes+n > zeroBytes {
			if err := all.wait(); err != nil {
				return err
			}
			writes, bytes = 0, 0
		}
		part := all.add(backend.OpWrite, off, n, zeros[:n])
		part.Flags = r.Flags & backend.FlagFUA
		b.submitPart(part)
		off, writes, bytes = off+n, writes+1, bytes+n
	}
	return all.wait()
}

// missingChunks finds the chunks that do not exist, segment by segment, on behalf of a request.
type missingChunks struct {
	writer  *blockWriter
	request *Request
	block   []byte
	segment backend.SegmentIndex
	missing map[int]bool // by the index in the segment
}

// skip returns the end of the hole at p, at most end. It returns p.Off if the chunk exists.
func (m *missingChunks) skip(p place, end int64) (int64, error) {
	if m.missing == nil || m.segment != p.Segment {
		m.segment, m.missing = p.Segment, make(map[int]bool)
	}
	missing, known := m.missing[p.Chunk]
	if !known {
		var err error
		if missing, err = m.writer.read(m.request, p.Off, m.block); err != nil {
			return 0, err
		}
		m.missing[p.Chunk] = missing
	}
	switch v := m.writer; {
	case !missing:
		return p.Off, nil
	case v.segments.get(p.Segment) == nil:
		return min(end, (int64(p.Segment)+1)*v.geometry.SegmentSize), nil
	}
	return p.Off + p.Len, nil
}

func (b *blockWriter) read(r *Request, off int64, data []byte) (hole bool, err error) {
	all := parts{of: r}
	b.submitPart(all.add(backend.OpRead, off, int64(len(data)), data))
	err = all.wait()
	return !all.data.Load(), err
}

func (b *blockWriter) write(r *Request, off int64, data []byte) error {
	all := parts{of: r}
	part := all.add(backend.OpWrite, off, int64(len(data)), data)
	part.Flags = r.Flags & backend.FlagFUA
	b.submitPart(part)
	return all.wait()
}
