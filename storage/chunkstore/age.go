package chunkstore

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// The age sector follows the header in a chunk's file; integers are little endian:
//
//	  0  magic     8 bytes  "CurveAge"
//	  8  chunk id  u64
//	 16  age       u64
//	 24  token     u64      of the shadow that has tracked all changes since the dirty mark, or 0
//	 32  flushes   u8       1 if, on a replica, each flush since the dirty mark has included the table
//	 33  reserved  475      zeros
//	508  sum       u32      crc32c of bytes 0 to 507
//
// The age is a generation number: a higher age means a newer file. It grows with each dirty mark, and a chunk that is
// created again starts above its last age. So a copy of the file from before the latest mark has a lower age than
// expected, and is detected. An age of 0 is unknown, as in the files of early releases, and is not compared.
const (
	ageMagic = "CurveAge"
	ageOff   = sectorSize
	// flushesOff is the file offset of the field flushes. Releases before 0.6.0 leave the field 0, and those before
	// 0.4.0 did not write the table with each flush.
	flushesOff = ageOff + 32
)

func encodeAge(dst []byte, id backend.ChunkID, age, token uint64) {
	clear(dst[:sectorSize])
	copy(dst, ageMagic)
	binary.LittleEndian.PutUint64(dst[8:], uint64(id))
	binary.LittleEndian.PutUint64(dst[16:], age)
	binary.LittleEndian.PutUint64(dst[24:], token)
	dst[flushesOff-ageOff] = 1
	binary.LittleEndian.PutUint32(dst[headerSumOff:], crc32.Checksum(dst[:headerSumOff], castagnoli))
}

// decodeAge returns the age and the token, 0 if they are not known.
func decodeAge(src []byte, id backend.ChunkID) (age, token uint64) {
	le := binary.LittleEndian
	if string(src[:8]) != ageMagic || le.Uint64(src[8:]) != uint64(id) ||
		le.Uint32(src[headerSumOff:]) != crc32.Checksum(src[:headerSumOff], castagnoli) {
		return 0, 0
	}
	return le.Uint64(src[16:]), le.Uint64(src[24:])
}

// Age returns the age of a chunk's file, 0 if it is not known. It reports whether there is a file,
// or should be one.
func (s *Store) Age(id backend.ChunkID) (age uint64, exists bool) { return s.index.age(id) }

// Expect records that a chunk must have a file of at least this age. If the file is missing or has a lower age, each
// use of the chunk fails with backend.ErrChecksum, until the chunk is deleted or freed as a whole. Call it before the
// first use of the chunk.
func (s *Store) Expect(id backend.ChunkID, age uint64) { s.index.expect(id, age) }

// lostFileError wraps the error for a file that is missing, empty or an old copy.
type lostFileError struct{ error }

func (e lostFileError) Unwrap() error { return e.error }

func isLostFile(err error) bool {
	_, lost := errors.AsType[lostFileError](err)
	return lost
}

// ConfirmLoss counts and logs the error of a change that found its file missing, empty or outdated. With
// Options.Replicated, the store does not count such errors itself, because they are normal while a replica replays its
// log: a later entry may have removed the file. The caller calls ConfirmLoss when the loss is real. Other errors are
// ignored, since they were counted already.
func (s *Store) ConfirmLoss(err error) {
	if s.opts.Replicated && isLostFile(err) {
		s.countDamage(err)
	}
}

// Unexpect undoes Expect. The chunk must not have been used in between.
func (s *Store) Unexpect(id backend.ChunkID) {
	_, err := s.dir.allocated(id)
	s.index.unexpect(id, !disk.NotExist(err))
}

// lostText is in every block whose content is lost.
const lostText = "curve-nbd: the content of this block is lost. 7e0d3a5c-92f4-4f0b-8a61-c5d1b7e92f38\n"

// LostBlock is the content that marks a block as lost: no replica has a good copy. Write it to such a block, so that
// recovery after a crash cannot accept the damaged content as data. Reads of the block fail with backend.ErrChecksum
// until it is overwritten as a whole.
var LostBlock = func() []byte {
	b := make([]byte, blockSize)
	for n := 0; n < len(b); {
		n += copy(b[n:], lostText)
	}
	return b
}()

var lostSum = blockSum(LostBlock)

// isLost says whether a block, whose checksum is right, has the content LostBlock.
func isLost(sum uint32, block []byte) bool {
	return sum == lostSum && string(block) == string(LostBlock)
}
