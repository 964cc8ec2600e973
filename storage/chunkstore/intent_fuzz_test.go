package chunkstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// FuzzIntentLog decodes a ring whose two records begin with the input. It corrects their sums, which would otherwise
// hide the rest of the decoder.
func FuzzIntentLog(f *testing.F) {
	const salt = 77
	file := backend.ChunkRef{ID: 5, Size: backend.MinChunkSize}
	blocks := record{number: 1, oldest: 1, buf: make([]byte, 2*pageSize), intents: []intent{{file: file, volume: 3, blockRun: blockRun{2, 1}}}}
	revocation := record{number: 2, oldest: 1, buf: make([]byte, pageSize), intents: []intent{{file: file, revoked: 1}}}
	blocks.encode(salt)
	revocation.encode(salt)
	f.Add(blocks.buf[:64], revocation.buf[:64])
	f.Add(blocks.buf[:64], []byte{})
	f.Add([]byte{}, revocation.buf[:64])
	f.Fuzz(func(t *testing.T, first, second []byte) {
		ring := make([]byte, 5*pageSize)
		ringHeader{salt: salt}.encode(ring[:pageSize])
		copy(ring[pageSize:], first)
		copy(ring[3*pageSize:], second)
		for _, r := range slices.Backward([][]byte{ring[pageSize:], ring[3*pageSize:]}) {
			length := min(pageSize+int(binary.LittleEndian.Uint16(r[6:]))*blockSize, len(r))
			binary.LittleEndian.PutUint32(r, crc32.Checksum(r[4:length], castagnoli))
		}
		content, err := readRing(bytes.NewReader(ring))
		if err != nil && !errors.Is(err, backend.ErrChecksum) {
			t.Errorf("error %v", err)
		}
		for _, in := range content.due {
			if in.count == 0 || in.at+in.bytes() > int64(len(ring)) || in.file.CheckRange(in.off(), in.bytes()) != nil && in.file.ID != 0 {
				t.Errorf("entry %+v is out of range", in)
			}
		}
	})
}

func TestIntentLogOfANewerVersionIsRefused(t *testing.T) {
	page := make([]byte, pageSize)
	ringHeader{}.encode(page)
	page[8]++
	binary.LittleEndian.PutUint32(page[headerSumOff:], crc32.Checksum(page[:headerSumOff], castagnoli))
	if _, err := readRing(bytes.NewReader(page)); !errors.Is(err, backend.ErrNotSupported) {
		t.Errorf("error %v", err)
	}
}

// Only a note with the right checksum counts.
func FuzzOverwrites(f *testing.F) {
	note := bytes.Repeat([]byte{1}, overwriteBytes-4)
	f.Add(binary.LittleEndian.AppendUint32(note, crc32.Update(7, castagnoli, note)))
	f.Fuzz(func(t *testing.T, content []byte) {
		if len(content) < 2*overwriteBytes && len(decodeOverwrites(content, 7))+len(decodeOverwrites(content, 8)) > 1 {
			t.Error("a note fits two rings")
		}
	})
}
