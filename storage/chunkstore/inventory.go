package chunkstore

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/opencurve/curve-nbd/backend"
)

// Inventory lists the chunks of a store that was closed without errors, so all of them are durable. Block devices pause
// during `serve --replace`, and listing 256 directories and syncing the file system would take most of that pause. With
// an Inventory, the next process does neither. It is valid only if nothing has changed the directory since.
type Inventory struct{ ids []backend.ChunkID }

// MaxInventory is the size limit of an encoded Inventory, in bytes. It is enough for 8 million
// chunks, 128 TiB.
const MaxInventory = 64 << 20

// Inventory returns the inventory of a closed store. It returns nil if Close failed, or if the
// inventory is larger than MaxInventory.
func (s *Store) Inventory() *Inventory {
	if !s.closedCleanly || 8*s.index.count.Load() > MaxInventory {
		return nil
	}
	for i := range s.dir.failed {
		if s.dir.failed[i].Load() != nil {
			return nil
		}
	}
	return &Inventory{ids: s.index.ids()}
}

// Encode appends the ids of the chunks, 8 bytes each in network order, and a CRC32C of them.
func (inv *Inventory) Encode(to []byte) []byte {
	begin := len(to)
	for _, id := range inv.ids {
		to = binary.BigEndian.AppendUint64(to, uint64(id))
	}
	return binary.BigEndian.AppendUint32(to, crc32.Checksum(to[begin:], castagnoli))
}

// DecodeInventory decodes what Encode appended. It returns backend.ErrChecksum for anything else.
func DecodeInventory(b []byte) (*Inventory, error) {
	n := len(b) - crc32.Size
	if n < 0 || n%8 != 0 || crc32.Checksum(b[:n], castagnoli) != binary.BigEndian.Uint32(b[n:]) {
		return nil, fmt.Errorf("%w: inventory of %d bytes", backend.ErrChecksum, len(b))
	}
	inv := &Inventory{ids: make([]backend.ChunkID, 0, n/8)}
	for ; n > 0; b, n = b[8:], n-8 {
		inv.ids = append(inv.ids, backend.ChunkID(binary.BigEndian.Uint64(b)))
	}
	return inv, nil
}

// CleanAll flushes all chunks and removes their dirty marks, while the store is in use. It leaves
// little to do for Close.
func (s *Store) CleanAll(ctx context.Context) error {
	if err := s.gate.use(ctx); err != nil {
		return err
	}
	defer s.gate.leave()
	if s.frozen.Load() {
		return nil
	}
	_ = s.intents.retire() // the chunks report why that fails
	return s.index.eachChunk(ctx, s.opts.SyncWorkers, s.marks.cleanOnce)
}
