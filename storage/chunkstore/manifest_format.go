package chunkstore

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/opencurve/curve-nbd/backend"
)

// The manifest file is an array of slots of 32 bytes, so that no slot crosses a sector. Integers are little
// endian. The first slot is the header:
//
//	 0  magic    8 bytes  "CurveMan"
//	 8  version  u64      1
//	16  zeros    12 bytes
//	28  sum      u32      crc32c of bytes 0 to 27
//
// Each other slot is all zeros, or describes one chunk file:
//
//	 0  id       u64      as in the file's name
//	 8  age      u64      see age.go; 0 if the file may never have been flushed
//	16  zeros    12 bytes
//	28  sum      u32      crc32c of bytes 0 to 27
const (
	manifestMagic   = "CurveMan"
	manifestVersion = 1
	slotSize        = 32
	slotSumOff      = 28
	// maxSlots limits the file to 1 GiB, which lists 512 TiB of chunks.
	maxSlots = 1 << 25
)

type slot [slotSize]byte

func encodeSlot(first, second uint64) (b slot) {
	binary.LittleEndian.PutUint64(b[:], first)
	binary.LittleEndian.PutUint64(b[8:], second)
	binary.LittleEndian.PutUint32(b[slotSumOff:], crc32.Checksum(b[:slotSumOff], castagnoli))
	return b
}

// decode returns the two numbers of a slot. It reports false for a slot that is free or damaged.
func (b slot) decode() (first, second uint64, ok bool) {
	first, second = binary.LittleEndian.Uint64(b[:]), binary.LittleEndian.Uint64(b[8:])
	return first, second, b == encodeSlot(first, second)
}

func manifestHeader() slot {
	return encodeSlot(binary.LittleEndian.Uint64([]byte(manifestMagic)), manifestVersion)
}

// checkHeader returns backend.ErrNotSupported for the header of another format version, and backend.ErrChecksum if the
// slot is not a valid header.
func (b slot) checkHeader() error {
	switch _, version, ok := b.decode(); {
	case !ok || string(b[:8]) != manifestMagic:
		return fmt.Errorf("%w: it has no valid header", backend.ErrChecksum)
	case version != manifestVersion:
		return fmt.Errorf("%w: it has format version %d, and this program knows %d: use the program that wrote it",
			backend.ErrNotSupported, version, manifestVersion)
	}
	return nil
}
