package chunkstore

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strconv"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/blocksum"
)

// A chunk file, in bytes from its start; integers are little endian:
//
//	0       +--------------------------------------------------------------+
//	        | header, one sector of 512; see below. Then the age (age.go).  |
//	        | Then the suspect blocks (suspect.go). The rest is 0.          |
//	4096    +--------------------------------------------------------------+
//	        | table: a u32 per 4 KiB block of the chunk.                    |
//	        |   0      the block has no space and reads as zeros            |
//	        |   other  crc32c of its content (a crc of 0 is stored as 1)    |
//	        | padded with zeros to a multiple of 4096                       |
//	sealOff +--------------------------------------------------------------+
//	        | seal, one sector, written once after the first full sync.     |
//	        | Then the written blocks (suspect.go). The rest is 0.          |
//	mapOff  +--------------------------------------------------------------+
//	        | from version 2: the map of the data that is in places instead |
//	        | of this file, and in version 3 its masks (package places)     |
//	        +--------------------------------------------------------------+
//	        | zeros up to a multiple of 64 KiB                              |
//	dataOff +--------------------------------------------------------------+
//	        | data, chunk size bytes, sparse                                |
//	        +--------------------------------------------------------------+
//
// For the default chunk of 16 MiB the table takes 16 KiB and data starts at
// 64 KiB, so that data keeps the alignment of the file's start.
//
// Header and seal share one shape:
//
//	 0  magic      8 bytes  "CurveChk" or "CurveSea"
//	 8  version    u32      1; in a header 2 with a map, and 3 while there may be masks
//	12  state      u32      1 dirty, 2 clean; 0 in a seal
//	16  chunk id   u64
//	24  volume id  u64
//	32  chunk size u64
//	40  table sum  u32      crc32c of the table when clean, else 0
//	44  reserved   464      zeros
//	508 sum        u32      crc32c of bytes 0 to 507
//
// Both fit into a sector, because a disk writes a sector whole or not at all. So the state changes
// atomically, and a header that is neither valid nor blank is damage: no crash leaves one.
//
// A blank header has two possible causes, which the seal distinguishes. The seal is written after a sync has made the
// header durable, and is in another page. So without a seal, a crash came before the file's first flush, and the file
// can be discarded. With a seal, the header was wiped, which is damage.
const (
	blockSize  = backend.ChecksumBlock
	sectorSize = 512
	pageSize   = 4096

	tableOff       = pageSize
	entrySize      = 4
	entriesPerPage = pageSize / entrySize
	maxBlocks      = backend.MaxChunkSize / blockSize
	maxTablePages  = maxBlocks / entriesPerPage
	dataAlign      = 64 << 10
	formatVersion  = 3
	headerSumOff   = 508
	headerReserved = 44
	headerMagic    = "CurveChk"
	sealMagic      = "CurveSea"
	markNone       = 0
	markDirty      = 1
	markClean      = 2
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var (
	zeroBlock    [blockSize]byte
	zeroBlockSum = blockSum(zeroBlock[:])
)

// blockSum returns the table entry of a block that has space. It is never 0.
func blockSum(b []byte) uint32 {
	if sum := blocksum.Of(b); sum != 0 {
		return sum
	}
	return 1
}

// entryOf is blockSum for a block of a layer. In an upper layer, the entry zeroBlockSum means that the block is zeros
// and need not be read. So other data that happens to have this checksum gets the entry 1.
func entryOf(block []byte, upper bool) uint32 { return entryWith(blocksum.Of(block), block, upper) }

// entryWith returns the table entry of a block whose CRC-32C is known.
func entryWith(sum uint32, block []byte, upper bool) uint32 {
	if sum == 0 || upper && sum == zeroBlockSum && !isZero(block) {
		return 1
	}
	return sum
}

func isZero(b []byte) bool {
	for len(b) > blockSize {
		if !bytes.Equal(b[:blockSize], zeroBlock[:]) {
			return false
		}
		b = b[blockSize:]
	}
	return bytes.Equal(b, zeroBlock[:len(b)])
}

// layout has the offsets of the parts of a chunk file, which depend on the chunk size.
type layout struct {
	size       int64
	blocks     int
	tableBytes int64
	sealOff    int64
	dataOff    int64
}

func layoutOf(chunkSize int64) layout {
	l := layout{size: chunkSize, blocks: int(chunkSize / blockSize)}
	l.tableBytes = int64(l.blocks) * entrySize
	l.sealOff = tableOff + alignUp(l.tableBytes, pageSize)
	l.dataOff = alignUp(l.sealOff+pageSize, dataAlign)
	return l
}

func (l layout) tablePages() int { return int(alignUp(l.tableBytes, pageSize) / pageSize) }

func (l layout) mapOff() int64 { return l.sealOff + pageSize }

func alignUp(n, to int64) int64 { return (n + to - 1) / to * to }

// header is the decoded form of a header or a seal.
type header struct {
	mark     uint32
	mapped   bool
	masked   bool
	chunk    backend.ChunkID
	volume   backend.VolumeID
	size     int64
	tableSum uint32
}

func (h header) encode(dst *[sectorSize]byte, magic string) {
	clear(dst[:])
	copy(dst[:8], magic)
	le := binary.LittleEndian
	switch {
	case h.masked:
		dst[8] = 3
	case h.mapped:
		dst[8] = 2
	default:
		dst[8] = 1
	}
	le.PutUint32(dst[12:], h.mark)
	le.PutUint64(dst[16:], uint64(h.chunk))
	le.PutUint64(dst[24:], uint64(h.volume))
	le.PutUint64(dst[32:], uint64(h.size))
	le.PutUint32(dst[40:], h.tableSum)
	le.PutUint32(dst[headerSumOff:], crc32.Checksum(dst[:headerSumOff], castagnoli))
}

// decodeHeader decodes and checks a sector that is not blank.
func decodeHeader(src *[sectorSize]byte, magic string) (header, error) {
	le := binary.LittleEndian
	if found := string(src[:8]); found != magic {
		return header{}, fmt.Errorf("%w: chunk header starts with %q, expected %q", backend.ErrChecksum, found, magic)
	}
	found, want := le.Uint32(src[headerSumOff:]), crc32.Checksum(src[:headerSumOff], castagnoli)
	if found != want {
		return header{}, fmt.Errorf("%w: chunk header has sum %#x, its content %#x", backend.ErrChecksum, found, want)
	}
	v := le.Uint32(src[8:])
	if v < 1 || v > formatVersion {
		return header{}, fmt.Errorf("%w: chunk format version %d, this program knows %d: use the program that wrote it", backend.ErrNotSupported, v, formatVersion)
	}
	h := header{
		mark:     le.Uint32(src[12:]),
		mapped:   v >= 2,
		masked:   v == 3,
		chunk:    backend.ChunkID(le.Uint64(src[16:])),
		volume:   backend.VolumeID(le.Uint64(src[24:])),
		size:     int64(le.Uint64(src[32:])),
		tableSum: le.Uint32(src[40:]),
	}
	switch {
	case !isZero(src[headerReserved:headerSumOff]):
		return header{}, fmt.Errorf("%w: chunk header has data in its reserved bytes", backend.ErrChecksum)
	case !backend.ValidChunkSize(h.size):
		return header{}, fmt.Errorf("%w: chunk header gives a chunk size of %d", backend.ErrChecksum, h.size)
	case magic == headerMagic && h.mark != markDirty && h.mark != markClean,
		magic == sealMagic && h.mark != markNone:
		return header{}, fmt.Errorf("%w: chunk header gives state %d", backend.ErrChecksum, h.mark)
	case h.mark != markClean && h.tableSum != 0:
		return header{}, fmt.Errorf("%w: chunk header gives a table sum though it is not clean", backend.ErrChecksum)
	}
	return h, nil
}

// table is a chunk's table, in memory as in the file.
type table []byte

func (t table) entry(block int) uint32 { return binary.LittleEndian.Uint32(t[block*entrySize:]) }

func (t table) set(block int, sum uint32) { binary.LittleEndian.PutUint32(t[block*entrySize:], sum) }

// pages returns the pages [first, end). The table of a small chunk is shorter than a page.
func (t table) pages(first, end int) []byte { return t[first*pageSize : min(end*pageSize, len(t))] }

func (t table) sum() uint32 { return crc32.Checksum(t, castagnoli) }

// chunkName returns the subdirectory and the file name of a chunk. parseChunkName does the reverse.
func chunkName(id backend.ChunkID) (dir, name string) {
	return fmt.Sprintf("%02x", uint8(id)), fmt.Sprintf("%016x", uint64(id))
}

func parseChunkName(dir, name string) (backend.ChunkID, bool) {
	id, err := strconv.ParseUint(name, 16, 64)
	wantDir, wantName := chunkName(backend.ChunkID(id))
	return backend.ChunkID(id), err == nil && dir == wantDir && name == wantName
}
