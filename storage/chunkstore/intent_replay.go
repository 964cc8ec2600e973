package chunkstore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// ErrIntentsLost says that the intent log is in use, but is missing or damaged.
var ErrIntentsLost = errors.New("the last flushed writes cannot be recovered")

// recoverFiles opens the shadow, and deals with what the last process has left: its intent log, and writebacks that
// have failed. failedBefore is the result of findFiles.
//
// The log is replayed only if the chunks may have lost what the page cache had. After a mere kill, findFiles has made
// all writes durable, and a replay would undo the unflushed ones under clients that keep running. After a kill
// and a failed writeback there is no choice, so the chunks that the replay changes are poisoned.
func (s *Store) recoverFiles(failedBefore bool) error {
	k := s.intents
	defer k.closeRing()
	ring, err := k.openRing()
	if err != nil {
		return fmt.Errorf("intent log %s: %w", s.opts.Intents.Path, err)
	}
	due := ring.due
	sameCache := k.header.cache != 0 && k.header.cache == k.cacheKey() && !s.opts.planted.has(replayAfterKill)
	var failed []failedWriteback
	switch {
	case s.opts.Replicated || s.opts.ReadOnly: // a replica replays its unflushed changes from its log
	case failedBefore:
		failed = s.dir.unreportedFailures(s.index.ids())
	case sameCache:
		failed = s.dir.unreportedFailures(filesOf(due))
	}
	replays := len(due) > 0 && (!sameCache || k.header.failed || failedBefore || len(failed) > 0)
	if replays && s.opts.ReadOnly {
		return fmt.Errorf("%w: the intent log %s has flushed writes that the chunks may lack: open the directory, or a copy of it, for writing once", backend.ErrReadOnly, s.opts.Intents.Path)
	}
	s.shadow.open(failedBefore || replays)
	if replays {
		changed, err := s.replay(due, sameCache)
		if err != nil {
			return fmt.Errorf("replay the intent log %s: %w", s.opts.Intents.Path, err)
		}
		failed = append(failed, changed...)
	}
	if replays || !sameCache {
		s.reportDoubtful(ring.doubtful)
	}
	s.cache.poisonFailed(failed)
	if s.opts.Intents.Path == "" || s.opts.ReadOnly {
		return nil
	}
	if s.opts.Intents.InUse {
		if err := s.opts.Intents.Announce(false); err != nil {
			return err
		}
	}
	return k.removeRing()
}

// reportDoubtful reports blocks like those that get a new checksum after a power cut. Both were either being written,
// or are damaged.
func (s *Store) reportDoubtful(doubtful []intent) {
	byFile := map[header][]int{}
	for _, in := range doubtful {
		chunk, _ := splitLayerID(in.file.ID)
		file := header{chunk: chunk, volume: in.volume}
		for i := range int(in.count) {
			byFile[file] = append(byFile[file], int(in.first)+i)
		}
	}
	for file, blocks := range byFile {
		slices.Sort(blocks)
		blocks = slices.Compact(blocks)
		s.log.Warn("the last record of the intent log is torn or damaged: blocks may have older data", "volume", file.volume, "chunk", file.chunk, "blocks", len(blocks))
		if s.opts.Recomputed != nil {
			s.opts.Recomputed(file.volume, file.chunk, blocks)
		}
	}
}

// openRing opens and reads the ring of the last process if that is in use.
func (k *intentKeeper) openRing() (ring ringContent, err error) {
	if !k.opts.Intents.InUse {
		return ring, nil
	}
	k.file, err = disk.OpenStored(k.fs, k.opts.Intents.Path)
	if err == nil {
		ring, err = readRing(k.file)
		k.header = ring.header
	}
	switch {
	case disk.NotExist(err):
		return ring, fmt.Errorf("%w: it is missing: %w", backend.ErrChecksum, ErrIntentsLost)
	case errors.Is(err, backend.ErrNotSupported):
		return ring, err
	case isDamage(err):
		return ring, fmt.Errorf("%w: %w", err, ErrIntentsLost)
	case err != nil:
		return ring, fmt.Errorf("%w: %w", disk.Error("read", err), ErrIntentsLost)
	}
	return ring, nil
}

func filesOf(intents []intent) []backend.ChunkID {
	ids := make([]backend.ChunkID, len(intents))
	for i, in := range intents {
		ids[i] = in.file.ID
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// replay writes the blocks to their files, which it creates if they were never synced, and syncs these. It skips a file
// that is damaged as a whole, so that the other files stay usable. With sameCache, it returns the files whose data it has
// changed, except those that the last process had poisoned. No other goroutine may use the store yet.
func (s *Store) replay(due []intent, sameCache bool) ([]failedWriteback, error) {
	k := s.intents
	var changes blockChanges
	if sameCache {
		changes, k.header.failed = blockChanges{}, true // Linux has reported the failure, and will not tell another process.
		if err := k.writeHeader(); err != nil {
			return nil, err
		}
	}
	reserve := s.opts.Reserve
	s.opts.Reserve = nil // These blocks were given their space before.
	defer func() { s.opts.Reserve = reserve }()
	buf := make([]byte, maxRecordBytes)
	skipped, newer := map[backend.ChunkID]bool{}, k.readOverwrites()
	if s.opts.planted.has(replayAfterKill) {
		newer = nil // The notes alone would make that bug harmless.
	}
	for _, in := range due {
		if skipped[in.file.ID] || s.opts.planted.has(skipReplay) {
			continue
		}
		blocks := buf[:in.bytes()]
		if _, err := k.file.ReadAt(blocks, in.at); err != nil {
			return nil, disk.Error("read", err)
		}
		err := s.replayBlocks(in, blocks, newer, changes)
		if isDamage(err) {
			skipped[in.file.ID] = true
			s.log.Error("a damaged chunk cannot take its flushed writes from the intent log", "chunk", in.file.ID, "volume", in.volume, "err", err)
		} else if err != nil {
			return nil, err
		}
	}
	s.log.Info("replayed the intent log", "writes", len(due))
	return changes.files(k.header.poisoned), s.index.eachChunk(context.Background(), s.opts.SyncWorkers, k.syncer.flushNow)
}

// blockChanges has the checksums that blocks had before a replay, and that they have now. A nil one notes nothing.
type blockChanges map[fileBlock]struct{ before, now uint32 }

type fileBlock struct {
	file  header
	block int
}

// note is called before data is written to c, from block first on. Caller holds mu.
func (b blockChanges) note(c *chunk, first int, data []byte) {
	var buf blockBuf
	for i := 0; b != nil && i < len(data)/blockSize; i++ {
		key := fileBlock{header{chunk: c.id, volume: c.vol.id, size: c.lay.size}, first + i}
		sums, seen := b[key]
		if !seen && c.readFile(buf[:], c.lay.dataOff+int64(key.block)*blockSize) == nil {
			sums.before = entryOf(buf[:], true)
		}
		sums.now = entryOf(data[i*blockSize:][:blockSize], true)
		b[key] = sums
	}
}

var errUndone = errors.New("after a failed writeback, the intent log may have undone writes that were not flushed")

// files returns the files that have a changed block, without those of except.
func (b blockChanges) files(except []backend.ChunkID) (changed []failedWriteback) {
	seen := map[header]bool{}
	for key, sums := range b {
		if sums.before != sums.now && !seen[key.file] && !slices.Contains(except, key.file.chunk) {
			seen[key.file], changed = true, append(changed, failedWriteback{key.file, errUndone})
		}
	}
	return changed
}

func (s *Store) replayBlocks(in intent, blocks []byte, newer newerContents, changes blockChanges) error {
	writer := s.layers.writer
	c, err := writer.lockOwn(&backend.Op{Kind: backend.OpWrite, Volume: in.volume, Chunk: in.file, Off: in.off(), Len: in.bytes()})
	if err != nil {
		return err
	}
	defer c.mu.Unlock()
	s.layers.foundFile(in.file.ID)
	newer.keepNewer(c, in, blocks)
	changes.note(c, int(in.first), blocks)
	return writer.write(c, blocks, in.off(), mayWait)
}
