package chunkstore

import (
	"encoding/binary"
	"hash/crc32"
	"maps"
	"slices"

	"github.com/opencurve/curve-nbd/storage/disk"
)

// A process may be killed after it has overwritten a logged block without a flush. If the file system is then mounted
// again or copied, that looks like a power cut, and a replay would undo the acknowledged write. So each change of a
// logged block is first noted in a second file, which is never synced. A note has the checksums of the block before and
// after the change. Both contents are at least as new as the log's, so a replay keeps a block that has either. A note
// stays true for ever, so it does no harm if a power cut loses or tears it.
//
// A note has 32 bytes:
//
//	 0  file    u64
//	 8  number  u64  of the last record with blocks of the file
//	16  block   u32
//	20  before  u32
//	24  after   u32
//	28  sum     u32  crc32c of bytes 0 to 27, beginning with the ring's salt
const (
	// OverwritesSuffix is what the name of that file has after IntentLog.Path.
	OverwritesSuffix = ".overwrites"

	overwriteBytes = 32
	// maxOverwrites is twice the number of blocks in a ring, because a revoked block keeps its note for a moment.
	maxOverwrites = 2 * MaxIntentBytes / blockSize
)

// loggedBlock is a block that a replay would write.
type loggedBlock struct {
	// record is the number of the last record that has it.
	record uint64
	// slot is the position of its note, counted from 1, or 0.
	slot int
}

// overwrites is the file of the notes. intentLog.mu guards it.
type overwrites struct {
	file disk.File // nil while there is no ring
	salt uint32
	// slots counts the positions that have been used, and free has those that can be used again.
	slots int
	free  []int
}

// addLogged records that a run is in a record.
func (n *chunkIntents) addLogged(run blockRun, record uint64) {
	if n.loggedBlocks == nil {
		n.loggedBlocks = map[int]loggedBlock{}
	}
	for block := int(run.first); block < int(run.first+run.count); block++ {
		n.loggedBlocks[block] = loggedBlock{record, n.loggedBlocks[block].slot}
	}
}

// forgetRevoked forgets the blocks of the records up to a number.
func (o *overwrites) forgetRevoked(n *chunkIntents, upTo uint64) {
	maps.DeleteFunc(n.loggedBlocks, func(_ int, b loggedBlock) bool {
		if b.record <= upTo && b.slot != 0 {
			o.free = append(o.free, b.slot)
		}
		return b.record <= upTo
	})
	if len(n.loggedBlocks) == 0 {
		n.loggedBlocks = nil
	}
}

// noteOverwrite must be called before the blocks from first to last change. entryAfter returns the table entry that a
// block will have. Caller holds c.mu exclusively.
func (l *intentLog) noteOverwrite(c *chunk, first, last int, entryAfter func(block int) uint32) {
	for block := first; block <= last && c.intents.loggedBlocks != nil; block++ {
		b, logged := c.intents.loggedBlocks[block]
		if !logged {
			continue
		}
		le := binary.LittleEndian
		note := le.AppendUint64(le.AppendUint64(make([]byte, 0, overwriteBytes), uint64(c.id)), c.intents.logged)
		note = le.AppendUint32(le.AppendUint32(le.AppendUint32(note, uint32(block)), c.table.entry(block)), entryAfter(block))
		l.mu.Lock()
		b.slot = l.overwrites.write(b.slot, note)
		l.mu.Unlock()
		c.intents.loggedBlocks[block] = b
	}
}

// write stores a note at a slot, or with 0 at an unused one. It returns the slot.
func (o *overwrites) write(slot int, note []byte) int {
	if last := len(o.free) - 1; slot == 0 && last >= 0 {
		slot, o.free = o.free[last], o.free[:last]
	} else if slot == 0 {
		o.slots++
		slot = o.slots
	}
	if o.file != nil {
		note = binary.LittleEndian.AppendUint32(note, crc32.Update(o.salt, castagnoli, note))
		_, _ = o.file.WriteAt(note, int64(slot-1)*overwriteBytes) // Without it, the write is only as safe as in a power cut.
	}
	return slot
}

// newerContents has the notes of an earlier process, by file and block.
type newerContents map[[2]uint64][]overwriteNote

type overwriteNote struct {
	record        uint64
	before, after uint32
}

// readOverwrites returns the intact notes that belong to the open ring.
func (k *intentKeeper) readOverwrites() newerContents {
	file, err := disk.OpenStored(k.fs, k.opts.Intents.Path+OverwritesSuffix)
	if err != nil {
		return nil
	}
	defer file.Close()
	content := make([]byte, maxOverwrites*overwriteBytes)
	n, _ := file.ReadAt(content, 0) // The checksums tell what is usable.
	return decodeOverwrites(content[:n], uint32(k.header.salt))
}

func decodeOverwrites(content []byte, salt uint32) newerContents {
	le, all := binary.LittleEndian, newerContents{}
	for b := range slices.Chunk(content, overwriteBytes) {
		if len(b) == overwriteBytes && le.Uint32(b[28:]) == crc32.Update(salt, castagnoli, b[:28]) {
			key := [2]uint64{le.Uint64(b), uint64(le.Uint32(b[16:]))}
			all[key] = append(all[key], overwriteNote{le.Uint64(b[8:]), le.Uint32(b[20:]), le.Uint32(b[24:])})
		}
	}
	return all
}

// keepNewer replaces those blocks of an entry of which the file has a newer content. Caller holds c.mu.
func (all newerContents) keepNewer(c *chunk, in intent, blocks []byte) {
	var now blockBuf
	for i := range int(in.count) {
		block := int(in.first) + i
		notes := all[[2]uint64{uint64(c.id), uint64(block)}]
		if len(notes) == 0 || c.readFile(now[:], c.lay.dataOff+int64(block)*blockSize) != nil {
			continue
		}
		sum := entryOf(now[:], c.upper)
		matches := func(entry uint32) bool { return entry == sum || entry == 0 && isZero(now[:]) }
		if slices.ContainsFunc(notes, func(n overwriteNote) bool { return n.record >= in.record && (matches(n.before) || matches(n.after)) }) {
			copy(blocks[i*blockSize:], now[:])
		}
	}
}
