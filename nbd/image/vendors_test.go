package image

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"testing"
)

// These images have features that qemu-img reads, but does not write.

func TestVHDXWithALogGetsAdviceThatWorks(t *testing.T) {
	data, disk := made(t, `qemu vhdx -o block_size=1M`)
	const guid = "0123456789abcdef"
	le := binary.LittleEndian
	seal := func(block []byte) {
		clear(block[4:8])
		le.PutUint32(block[4:], crc32.Checksum(block[:4096], crc32.MakeTable(crc32.Castagnoli)))
	}
	for _, header := range [][]byte{data[64<<10:], data[128<<10:]} {
		copy(header[48:], guid)
		seal(header)
	}
	entry := data[le.Uint64(data[64<<10+72:]):][:4096]
	clear(entry)
	copy(entry, "loge")
	le.PutUint32(entry[8:], 4096) // length
	le.PutUint64(entry[16:], 1)   // sequence number
	copy(entry[32:], guid)
	seal(entry)
	path := byFile(t, data)
	wantRefusal(t, path, OpenOptions{}, "qemu-img check -r all")
	run(t, "qemu-img", "check", "-r", "all", path)
	wantDisk(t, path, OpenOptions{}, disk)
}

func TestVMDKWithItsHeaderAtTheEnd(t *testing.T) {
	data, disk := made(t, `qemu vmdk -o subformat=streamOptimized`)
	footerMarker, endMarker := make([]byte, sectorSize), make([]byte, sectorSize)
	footerMarker[0], footerMarker[12] = 1, 3
	data = slices.Concat(data, footerMarker, data[:sectorSize], endMarker)
	copy(data[56:], bytes.Repeat([]byte{0xff}, 8))
	wantDisk(t, byFile(t, data), OpenOptions{}, disk)
	wantRefusal(t, byFile(t, data[:len(data)-sectorSize]), OpenOptions{}, "cut short")
}
