package chunkstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// The file of the intent log, its "ring", consists of pages. Integers are little endian. The first page is the header:
//
//	  0  magic    8 bytes  "CurveInt"
//	  8  version  u32      1
//	 16  salt     u64      random, so that no client's data can pass for a record
//	 24  cache    u64      a hash of disk.FS.CacheID, or 0 if there is none
//	 32  failed   u16      1 once a sync or a writeback has failed
//	 34  count    u16      of the following ids
//	 40  written  u64      the number of a record that is on the disk, or 0
//	 48  poisoned u64 each files whose sync has failed, as many as fit
//	508  sum      u32      crc32c of bytes 0 to 507
//
// A record may begin at any other page. It has one page of its own, and then the blocks of its entries:
//
//	 0  sum      u32  crc32c of the rest of the record
//	 4  entries  u16
//	 6  blocks   u16
//	 8  salt     u64
//	16  number   u64  one more than that of the record before
//	24  oldest   u64  the number of the first record that a replay needs
//	32  the entries, 24 bytes each:
//	     0  file    u64  the id of a chunk or a layer
//	     8  volume  u64  in a revocation: the number of the last record that it revokes
//	    16  size    u32  of the chunk
//	    20  first   u16  block
//	    22  count   u16  of blocks; 0 makes the entry a revocation
const (
	ringMagic   = "CurveInt"
	ringVersion = 1
	// MaxIntentBytes is the size limit of the intent log.
	MaxIntentBytes = 256 << 20

	poisonedOff = 48
	maxPoisoned = (headerSumOff - poisonedOff) / 8

	recordHead       = 32
	intentBytes      = 24
	maxRecordEntries = (pageSize - recordHead) / intentBytes
	maxRecordBlocks  = 256
	maxRecordBytes   = pageSize + maxRecordBlocks*blockSize
)

type ringHeader struct {
	salt, cache, written uint64
	// failed says that a replay is needed even with the same page cache.
	failed   bool
	poisoned []backend.ChunkID
}

func (h ringHeader) encode(page []byte) {
	le := binary.LittleEndian
	clear(page)
	copy(page, ringMagic)
	le.PutUint32(page[8:], ringVersion)
	le.PutUint64(page[16:], h.salt)
	le.PutUint64(page[24:], h.cache)
	if h.failed {
		le.PutUint16(page[32:], 1)
	}
	le.PutUint64(page[40:], h.written)
	poisoned := h.poisoned[:min(len(h.poisoned), maxPoisoned)]
	le.PutUint16(page[34:], uint16(len(poisoned)))
	for i, id := range poisoned {
		le.PutUint64(page[poisonedOff+8*i:], uint64(id))
	}
	le.PutUint32(page[headerSumOff:], crc32.Checksum(page[:headerSumOff], castagnoli))
}

func decodeRingHeader(page []byte) (ringHeader, error) {
	le := binary.LittleEndian
	if string(page[:8]) != ringMagic || le.Uint32(page[headerSumOff:]) != crc32.Checksum(page[:headerSumOff], castagnoli) {
		return ringHeader{}, fmt.Errorf("%w: its header is damaged", backend.ErrChecksum)
	}
	if v := le.Uint32(page[8:]); v != ringVersion {
		return ringHeader{}, fmt.Errorf("%w: version %d, this program knows %d: use the program that wrote it", backend.ErrNotSupported, v, ringVersion)
	}
	h := ringHeader{salt: le.Uint64(page[16:]), cache: le.Uint64(page[24:]), written: le.Uint64(page[40:]), failed: le.Uint16(page[32:]) != 0}
	for i := range min(int(le.Uint16(page[34:])), maxPoisoned) {
		h.poisoned = append(h.poisoned, backend.ChunkID(le.Uint64(page[poisonedOff+8*i:])))
	}
	return h, nil
}

// blockRun is count blocks from first on.
type blockRun struct{ first, count uint16 }

func (r blockRun) off() int64   { return int64(r.first) * blockSize }
func (r blockRun) bytes() int64 { return int64(r.count) * blockSize }

// intent is an entry of a record: either blocks of a file, or the revocation of the file's blocks in the records up to
// the number revoked.
type intent struct {
	file   backend.ChunkRef
	volume backend.VolumeID
	blockRun
	revoked uint64
	// at and record are where the decoder has found the blocks in the ring, and the number of their record.
	at     int64
	record uint64
}

// record is a decoded record, or one that is being filled.
type record struct {
	number, oldest uint64
	intents        []intent
	// buf has the record's own page and its blocks. A decoded record has none.
	buf []byte
	// broken says that a decoded record fails its checksum. Its fields may be wrong.
	broken bool
}

// encode fills in the record's own page.
func (r *record) encode(salt uint64) {
	le := binary.LittleEndian
	clear(r.buf[:pageSize])
	b := le.AppendUint16(r.buf[:4], uint16(len(r.intents)))
	b = le.AppendUint16(b, uint16((len(r.buf)-pageSize)/blockSize))
	b = le.AppendUint64(le.AppendUint64(le.AppendUint64(b, salt), r.number), r.oldest)
	for _, in := range r.intents {
		b = le.AppendUint64(le.AppendUint64(b, uint64(in.file.ID)), cmp.Or(in.revoked, uint64(in.volume)))
		b = le.AppendUint16(le.AppendUint16(le.AppendUint32(b, uint32(in.file.Size)), in.first), in.count)
	}
	le.PutUint32(r.buf, crc32.Checksum(r.buf[4:], castagnoli))
}

// readRecord decodes the record at off, and returns its length. That is 0 if there is no intact one; r may then be a
// broken one. buf has room for maxRecordBytes. It returns io.EOF at the end of the ring.
func readRecord(ring io.ReaderAt, off int64, salt uint64, buf []byte) (r record, length int64, err error) {
	le := binary.LittleEndian
	if n, err := ring.ReadAt(buf[:pageSize], off); n < pageSize {
		return record{}, 0, err
	}
	entries, length := int(le.Uint16(buf[4:])), pageSize+int64(le.Uint16(buf[6:]))*blockSize
	if le.Uint64(buf[8:]) != salt {
		return record{}, 0, nil
	}
	entries, length = min(entries, maxRecordEntries), min(length, maxRecordBytes)
	n, err := ring.ReadAt(buf[pageSize:length], off+pageSize)
	if err != nil && err != io.EOF {
		return record{}, 0, err
	}
	r = record{number: le.Uint64(buf[16:]), oldest: le.Uint64(buf[24:])}
	r.broken = int64(n) < length-pageSize || le.Uint32(buf) != crc32.Checksum(buf[4:length], castagnoli)
	at := off + pageSize
	for b := range slices.Chunk(buf[recordHead:][:entries*intentBytes], intentBytes) {
		in := intent{file: backend.ChunkRef{ID: backend.ChunkID(le.Uint64(b)), Size: int64(le.Uint32(b[16:]))}, blockRun: blockRun{le.Uint16(b[20:]), le.Uint16(b[22:])}, at: at, record: r.number}
		if in.count == 0 {
			in.revoked = le.Uint64(b[8:])
		} else {
			in.volume = backend.VolumeID(le.Uint64(b[8:]))
		}
		at += in.bytes()
		switch {
		case (r.broken || at <= off+length) && backend.ValidChunkSize(in.file.Size) && in.off()+in.bytes() <= in.file.Size:
			r.intents = append(r.intents, in)
		case !r.broken:
			return record{}, 0, fmt.Errorf("%w: record %d has an entry that is out of range", backend.ErrChecksum, r.number)
		}
	}
	if r.broken {
		return r, 0, nil
	}
	return r, length, nil
}

// ringContent is what a start needs of a ring.
type ringContent struct {
	header ringHeader
	// due has the entries that a replay must apply, in order.
	due []intent
	// doubtful has the blocks that a broken last record would have written or revoked. If it is torn, they were not
	// flushed. If it is damaged, a replay leaves them outdated.
	doubtful []intent
}

func readRing(ring io.ReaderAt) (ringContent, error) {
	buf := make([]byte, maxRecordBytes)
	if _, err := ring.ReadAt(buf[:sectorSize], 0); err != nil && err != io.EOF {
		return ringContent{}, err
	}
	h, err := decodeRingHeader(buf)
	var records, broken []record
	var newest uint64
	for off := int64(pageSize); err == nil && off < MaxIntentBytes; {
		var r record
		var length int64
		r, length, err = readRecord(ring, off, h.salt, buf)
		if length > 0 {
			records, newest = append(records, r), max(newest, r.number)
		} else if r.broken {
			broken = append(broken, r)
		}
		off += max(length, pageSize)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return ringContent{}, err
	}
	if newest < h.written {
		return ringContent{}, fmt.Errorf("%w: record %d is damaged", backend.ErrChecksum, h.written)
	}
	content := ringContent{header: h}
	content.due, err = dueIntents(records)
	for _, r := range broken {
		if r.number > newest {
			content.doubtful = append(content.doubtful, r.affected(content.due)...)
		}
	}
	return content, err
}

// affected returns the entries of r with blocks, and those of due whose files it revokes.
func (r record) affected(due []intent) (blocks []intent) {
	revokes := map[backend.ChunkID]bool{}
	for _, in := range r.intents {
		if in.count > 0 {
			blocks = append(blocks, in)
		} else {
			revokes[in.file.ID] = true
		}
	}
	for _, in := range due {
		if revokes[in.file.ID] {
			blocks = append(blocks, in)
		}
	}
	return blocks
}

// dueIntents returns the entries with blocks that are neither from an earlier lap nor revoked, in order. Records are
// written one at a time, so a crash can tear only the newest. Any other that is missing is damaged.
func dueIntents(records []record) (due []intent, err error) {
	if len(records) == 0 {
		return nil, nil
	}
	slices.SortFunc(records, func(a, b record) int { return cmp.Compare(b.number, a.number) })
	revoked := map[backend.ChunkID]uint64{}
	for i, number := 0, records[0].number; number >= max(records[0].oldest, 1); i, number = i+1, number-1 {
		if i == len(records) || records[i].number != number {
			return nil, fmt.Errorf("%w: record %d is damaged", backend.ErrChecksum, number)
		}
		for _, in := range slices.Backward(records[i].intents) {
			revoked[in.file.ID] = max(revoked[in.file.ID], in.revoked)
			if in.count > 0 && number > revoked[in.file.ID] {
				due = append(due, in)
			}
		}
	}
	slices.Reverse(due)
	return due, nil
}
