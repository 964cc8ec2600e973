package backend

import (
	"cmp"
	"fmt"
	"math/bits"
)

// Sizes in bytes.
const (
	// DefaultBlockSize is what boot loaders, partition tables and most initiators expect.
	DefaultBlockSize   = 512
	DefaultChunkSize   = 16 << 20
	DefaultSegmentSize = 1 << 30

	// ChecksumBlock is the unit in which a chunk store checksums, allocates and frees. To change a
	// part of a block, it reads and rewrites the block.
	ChecksumBlock = 4096

	MinChunkSize   = 64 << 10
	MaxChunkSize   = 64 << 20
	MaxSegmentSize = 1 << 40
	// MaxVolumeSize is so small that offset+length cannot overflow an int64.
	MaxVolumeSize = 1 << 60
	// MaxChunksPerSegment bounds the metadata of a segment.
	MaxChunksPerSegment = 4096
)

// Geometry says how a volume is divided. All sizes are in bytes, and powers of two.
//
// Without striping (StripeCount 0 or 1), chunk i of a segment has its bytes [i*ChunkSize,
// (i+1)*ChunkSize). With striping, StripeCount neighbouring chunks form a group. The group's bytes
// go to its chunks in turn, StripeUnit bytes at a time, so that sequential IO uses several chunks.
type Geometry struct {
	// BlockSize is the logical block size of disks made of the volume: kernel devices and iSCSI
	// units. The volume itself serves any range of bytes.
	BlockSize   int64 `json:"block_size"`
	ChunkSize   int64 `json:"chunk_size"`
	SegmentSize int64 `json:"segment_size"`
	StripeUnit  int64 `json:"stripe_unit,omitempty"`
	StripeCount int64 `json:"stripe_count,omitempty"`
}

// DefaultGeometry is the geometry of volumes that are created without one.
func DefaultGeometry() Geometry {
	return Geometry{BlockSize: DefaultBlockSize, ChunkSize: DefaultChunkSize, SegmentSize: DefaultSegmentSize}
}

// WithDefaults replaces the sizes that are zero with the defaults.
func (g Geometry) WithDefaults() Geometry {
	d := DefaultGeometry()
	g.BlockSize = cmp.Or(g.BlockSize, d.BlockSize)
	g.ChunkSize = cmp.Or(g.ChunkSize, d.ChunkSize)
	g.SegmentSize = cmp.Or(g.SegmentSize, d.SegmentSize)
	return g
}

// WholeBlocks returns the size of a disk made of a volume: the volume's, rounded up to whole
// blocks.
func (g Geometry) WholeBlocks(size int64) int64 {
	return (size + g.BlockSize - 1) / g.BlockSize * g.BlockSize
}

// Striped says whether the volume is striped.
func (g Geometry) Striped() bool { return g.StripeCount > 1 }

// ChunksPerSegment is the number of chunks in one segment.
func (g Geometry) ChunksPerSegment() int { return int(g.SegmentSize / g.ChunkSize) }

// Locate returns where a byte of the i-th chunk of a segment is in the volume, and how many bytes from there
// on are neighbours in both.
func (g Geometry) Locate(segment SegmentIndex, i int, chunkOff int64) (volumeOff, run int64) {
	unit, count := g.ChunkSize, int64(1)
	if g.Striped() {
		unit, count = g.StripeUnit, g.StripeCount
	}
	group := int64(segment)*g.SegmentSize + int64(i)/count*count*g.ChunkSize
	return group + (chunkOff/unit*count+int64(i)%count)*unit + chunkOff%unit, unit - chunkOff%unit
}

// Validate returns the first rule that g breaks, as ErrInvalid, or nil.
func (g Geometry) Validate() error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, args...))
	}
	switch {
	case g.BlockSize != 512 && g.BlockSize != 4096:
		return bad("block size %d: use 512 or 4096", g.BlockSize)
	case !ValidChunkSize(g.ChunkSize):
		return bad("chunk size %d: use a power of two from %d to %d", g.ChunkSize, MinChunkSize, MaxChunkSize)
	case !powerOfTwo(g.SegmentSize) || g.SegmentSize < g.ChunkSize || g.SegmentSize > MaxSegmentSize:
		return bad("segment size %d: use a power of two from the chunk size (%d) to %d", g.SegmentSize, g.ChunkSize, int64(MaxSegmentSize))
	case g.ChunksPerSegment() > MaxChunksPerSegment:
		return bad("segment of %d chunks: use at most %d", g.ChunksPerSegment(), MaxChunksPerSegment)
	case g.StripeCount < 0 || g.StripeUnit < 0:
		return bad("stripe unit %d and count %d: neither may be negative", g.StripeUnit, g.StripeCount)
	case g.StripeCount <= 1 && g.StripeUnit != 0:
		return bad("stripe unit %d without a stripe count above 1", g.StripeUnit)
	case !g.Striped():
		return nil
	case !powerOfTwo(g.StripeCount) || int(g.StripeCount) > g.ChunksPerSegment():
		return bad("stripe count %d: use a power of two up to the %d chunks of a segment", g.StripeCount, g.ChunksPerSegment())
	case !powerOfTwo(g.StripeUnit) || g.StripeUnit < ChecksumBlock || g.StripeUnit > g.ChunkSize:
		return bad("stripe unit %d: use a power of two from %d to the chunk size (%d)", g.StripeUnit, ChecksumBlock, g.ChunkSize)
	}
	return nil
}

func powerOfTwo(n int64) bool { return n > 0 && bits.OnesCount64(uint64(n)) == 1 }
