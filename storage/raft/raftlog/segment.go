package raftlog

import (
	"fmt"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// segment is a segment file, in use or spare.
type segment struct {
	path string
	// number is the one in the file's name. It never changes.
	number uint64
	size   int64
	// seq and salt belong to the present use of the file, and are 0 in a new one. They change under
	// fileMu, before the segment is put to use.
	seq  uint32
	salt uint64
	// live is the size of the records that are needed. Guarded by Log.mu.
	live int64

	// Readers other than the writer hold fileMu shared, so that the file is neither closed nor put
	// to another use meanwhile.
	fileMu sync.RWMutex
	file   disk.File
	closed bool
}

// read reads the record at off, which has the given size.
func (s *segment) read(off, size uint32, unchecked bool) (record, error) {
	buf := make([]byte, size)
	s.fileMu.RLock()
	defer s.fileMu.RUnlock()
	if s.closed {
		return record{}, fmt.Errorf("%w: raft log segment", backend.ErrClosed)
	}
	if n, err := s.file.ReadAt(buf, int64(off)); n < len(buf) {
		return record{}, diskError(fmt.Sprintf("read %d bytes at %#x of %s", size, off, s.path), err)
	}
	r, headOK, ok := decodeRecord(buf, s.salt, at(s.seq, int64(off)))
	if (!ok && !(unchecked && headOK)) || r.size != int64(size) {
		return record{}, fmt.Errorf("%w: raft log record of %d bytes at %#x of %s", backend.ErrChecksum, size, off, s.path)
	}
	return r, nil
}

// header returns what the file's header says in the present use.
func (s *segment) header() segmentHeader {
	return segmentHeader{seq: s.seq, salt: s.salt, size: s.size}
}

func (s *segment) close() error {
	s.fileMu.Lock()
	defer s.fileMu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	return s.file.Close()
}
