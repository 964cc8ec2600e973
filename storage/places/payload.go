package places

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/blocksum"
	"github.com/opencurve/curve-nbd/internal/bulk"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// blockSize is the unit of checksums.
	blockSize      = backend.ChecksumBlock
	blocksPerPlace = Size / blockSize
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	le         = binary.LittleEndian
)

// Part is a range of a raft entry that goes to places: Count*Size bytes from offset Off on.
type Part struct{ Off, Count int }

func (p Part) end() int { return p.Off + p.Count*Size }

// PartOf returns the part of a write that covers whole places of its chunk, which may be empty. The write has
// length bytes for offset off of the chunk, and begins at index at of its entry.
func PartOf(at int, off, length int64) Part {
	skip := -off & (Size - 1)
	return Part{Off: at + int(skip), Count: int(max(length-skip, 0) / Size)}
}

// Payload describes the parts of a raft entry that are in places. They are stored one after the other in a single Run.
type Payload struct {
	Run
	Parts []Part
	// Sums has the CRC-32C of each block, once the payload is written.
	Sums     []uint32
	unsynced unsynced
}

// Take allocates one run of free places for the parts, with the caller as their holder. It returns nil if there are no
// parts, or if the whole entry must stay in the log: the disk is full, the holders are not all counted yet, or no run
// is large enough.
func (p *Pool) Take(parts []Part) *Payload {
	count := 0
	for _, part := range parts {
		count += part.Count
	}
	if count == 0 || p.diskFull.Load() {
		return nil
	}
	run, ok := p.space.take(count)
	if !ok {
		return nil
	}
	p.taken.Store(int64(time.Since(p.created)))
	waits.Wake(p.wake)
	return &Payload{Run: run, Parts: parts}
}

// blocks yields the blocks of the payload in its entry, with their numbers.
func (l *Payload) blocks(entry []byte) func(yield func(int, []byte) bool) {
	return func(yield func(int, []byte) bool) {
		n := 0
		for _, part := range l.Parts {
			for block := range slices.Chunk(entry[part.Off:part.end()], blockSize) {
				if !yield(n, block) {
					return
				}
				n++
			}
		}
	}
}

// Write writes the payload of an entry, and sets its checksums. Sync must follow.
func (p *Pool) Write(l *Payload, entry []byte) error {
	p.writes <- struct{}{}
	defer func() { <-p.writes }()
	buf := getBuffer()
	defer putBuffer(buf)
	l.Sums = l.receivedSums(entry)
	if l.Sums == nil {
		l.Sums = l.sumsOf(entry)
	}
	next, filled := l.First, 0
	for i, block := range l.blocks(entry) {
		filled += copy(buf[filled:], block)
		if filled < len(buf) && i < len(l.Sums)-1 {
			continue
		}
		left, err := p.files.write(next, buf[:filled])
		if err != nil {
			return disk.Error("write a payload to "+fileName(next.file()), err)
		}
		l.unsynced = cmp.Or(left, l.unsynced)
		next, filled = next+Place(filled/Size), 0
	}
	return nil
}

// sumsOf computes the checksums of the payload's blocks in its entry.
func (l *Payload) sumsOf(entry []byte) []uint32 {
	sums := make([]uint32, 0, l.Count*blocksPerPlace)
	for _, part := range l.Parts {
		sums = blocksum.Append(sums, entry[part.Off:part.end()])
	}
	return sums
}

// receivedSums returns the checksums of the payload's blocks that were computed when the entry was received: see
// package bulk. It returns nil if there are none, or if they cover other byte ranges.
func (l *Payload) receivedSums(entry []byte) []uint32 {
	tail := entry[l.Parts[0].Off:]
	if sums := bulk.Sums(tail); len(l.Parts) == 1 && len(sums)*blockSize == len(tail) {
		return slices.Clone(sums[:l.Count*blocksPerPlace])
	}
	return nil
}

// Sync makes a written payload durable. One sync serves all payloads that were written to the same file before it.
func (p *Pool) Sync(l *Payload) error {
	if l.unsynced.in == nil || Planted(PayloadNotSynced) {
		return nil
	}
	return disk.Error("make a payload durable", p.files.sync(l.unsynced.in, l.unsynced.upTo))
}

// Rest returns the bytes of an entry that are not in its payload, in pieces.
func (l *Payload) Rest(entry []byte) (pieces [][]byte) {
	from := 0
	for _, part := range l.Parts {
		pieces, from = append(pieces, entry[from:part.Off]), part.end()
	}
	return append(pieces, entry[from:])
}

// Read reads a payload and combines it with rest, the other bytes of its entry, into the whole entry. It returns
// backend.ErrChecksum if the payload is damaged.
func (p *Pool) Read(l *Payload, rest []byte) ([]byte, error) {
	entry := make([]byte, len(rest)+int(l.Bytes()))
	for _, piece := range l.Rest(entry) {
		rest = rest[copy(piece, rest):]
	}
	next := l.First
	for _, part := range l.Parts {
		if err := p.files.read(next, entry[part.Off:part.end()], 0); err != nil {
			return nil, disk.Error("read a payload from "+fileName(next.file()), err)
		}
		next += Place(part.Count)
	}
	for i, sum := range l.sumsOf(entry) {
		if sum != l.Sums[i] {
			return nil, fmt.Errorf("%w: payload at %#x of %s", backend.ErrChecksum, l.First.offset()+int64(i)*blockSize, fileName(l.First.file()))
		}
	}
	return entry, nil
}

// A payload in a record of the raft log; integers are little endian:
//
//	0  4  first place
//	4  4  number of parts
//	8     for each part, in ascending order: its offset in the entry 4, its number of places 4
//	..    for each 4 KiB block: its CRC-32C 4
const (
	payloadHeadBytes = 8
	partBytes        = 8
)

// EncodedBytes returns the length of what Encode returns.
func (l *Payload) EncodedBytes() int {
	return payloadHeadBytes + len(l.Parts)*partBytes + l.Count*blocksPerPlace*crc32.Size
}

// Encode returns the description of a payload for its record in the log. Write must have set the checksums.
func (l *Payload) Encode() []byte {
	b := le.AppendUint32(make([]byte, 0, l.EncodedBytes()), uint32(l.First))
	b = le.AppendUint32(b, uint32(len(l.Parts)))
	for _, part := range l.Parts {
		b = le.AppendUint32(le.AppendUint32(b, uint32(part.Off)), uint32(part.Count))
	}
	for _, sum := range l.Sums {
		b = le.AppendUint32(b, sum)
	}
	return b
}

var errBadPayload = fmt.Errorf("%w: impossible description of a payload", backend.ErrChecksum)

// DecodePayload decodes what Encode has returned. rest is the number of the entry's bytes that are not in the payload.
func DecodePayload(b []byte, rest int) (*Payload, error) {
	if len(b) < payloadHeadBytes {
		return nil, errBadPayload
	}
	l, parts := &Payload{Run: Run{First: Place(le.Uint32(b))}}, int64(le.Uint32(b[4:]))
	b = b[payloadHeadBytes:]
	if parts > maxRun || parts*partBytes > int64(len(b)) {
		return nil, errBadPayload
	}
	end := 0
	for ; parts > 0; parts, b = parts-1, b[partBytes:] {
		off, count := int64(le.Uint32(b)), int64(le.Uint32(b[4:]))
		if off < int64(end) || off > int64(rest)+l.Bytes() || count == 0 || count > int64(maxRun-l.Count) {
			return nil, errBadPayload
		}
		part := Part{int(off), int(count)}
		l.Parts, l.Count, end = append(l.Parts, part), l.Count+part.Count, part.end()
	}
	if !l.valid() || len(b) != l.Count*blocksPerPlace*crc32.Size {
		return nil, errBadPayload
	}
	l.Sums = make([]uint32, len(b)/crc32.Size)
	for i := range l.Sums {
		l.Sums[i] = le.Uint32(b[i*crc32.Size:])
	}
	return l, nil
}

// Extent is a range of a chunk whose new content is in places. The zero value is none.
type Extent struct {
	Off int64
	Run
	Sums []uint32
}

// ExtentOf returns the extent for one write of the entry. The arguments are those of PartOf. It returns the zero Extent
// if the payload is nil or has no part for that write.
func (l *Payload) ExtentOf(at int, off, length int64) Extent {
	if l == nil {
		return Extent{}
	}
	want, before := PartOf(at, off, length), 0
	for _, part := range l.Parts {
		if part == want {
			sums := l.Sums[before*blocksPerPlace:][:part.Count*blocksPerPlace]
			return Extent{Off: off + int64(part.Off-at), Run: Run{l.First + Place(before), part.Count}, Sums: sums}
		}
		before += part.Count
	}
	return Extent{}
}
