package raftlog

import (
	"github.com/opencurve/curve-nbd/storage/disk"
)

// sectorWriter turns batches, which are aligned to 512 bytes, into writes of whole sectors of the disk.
//
// A disk with larger sectors refuses smaller direct writes, and the page cache would read each sector before it
// changes a part. So a write repeats the earlier batches in its first sector, from memory, and fills its last one
// with zeros. A sector is written whole or not at all, so the earlier batches are safe, and the format of the log
// does not depend on the disk.
type sectorWriter struct {
	sector int64
	// tail has the bytes between the last sector boundary and the end of the log.
	tail []byte
	buf  []byte
}

// begin prepares for another segment. before is its content from a sector boundary up to the next batch.
func (s *sectorWriter) begin(sector int64, before []byte) {
	s.sector, s.tail = sector, s.tail[:0]
	if sector > sectorBytes {
		s.tail = append(s.tail, before[int64(len(before))&^(sector-1):]...)
	}
}

// extend returns what to write, and where, to append a batch at off. It is valid until the next call.
func (s *sectorWriter) extend(batch []byte, off int64) ([]byte, int64) {
	if s.sector <= sectorBytes {
		return batch, off
	}
	before, used := int64(len(s.tail)), int64(len(s.tail)+len(batch))
	whole := (used + s.sector - 1) &^ (s.sector - 1)
	if need := max(int(whole), minBuffer); need > cap(s.buf) || cap(s.buf) > max(need, 2*maxBatch) {
		s.buf = disk.AlignedBuffer(need)
	}
	s.buf = append(append(s.buf[:0], s.tail...), batch...)[:whole]
	clear(s.buf[used:])
	s.tail = append(s.tail[:0], s.buf[used&^(s.sector-1):used]...)
	return s.buf, off - before
}
