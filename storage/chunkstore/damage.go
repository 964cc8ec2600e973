package chunkstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Without replicas, the store cannot know after a power cut whether a mismatch is damage or an unflushed write, and has
// to give the block a new checksum. To keep that from hiding damage, it looks for damage early (Scrub), and lists each
// damaged block durably in its file before it reports the error. Recovery never gives a listed block a new checksum.

// blockError says that blocks of a file do not match their checksums, or are lost.
type blockError struct {
	ref    backend.ChunkRef
	volume backend.VolumeID
	blocks []int
}

func (e *blockError) Error() string {
	return fmt.Sprintf("%v: %v of %v: block %d is damaged or lost", backend.ErrChecksum, e.ref.ID, e.volume, e.blocks[0])
}

func (*blockError) Unwrap() error { return backend.ErrChecksum }

// noteDamage durably lists the damaged blocks if err is a *blockError and the store has no replicas. The caller must
// hold no lock of the chunk.
func (cc *chunkCache) noteDamage(err error) {
	if err == nil || cc.opts.Replicated {
		return
	}
	if found, some := errors.AsType[*blockError](err); some {
		cc.recheckBlocks(found.ref, found.volume, found.blocks)
	}
}

// recheckBlocks reads the given blocks again and updates the chunk's list of suspect blocks: it adds those that fail, and
// removes those that are intact. It flushes the chunk if the list has changed.
func (cc *chunkCache) recheckBlocks(ref backend.ChunkRef, volume backend.VolumeID, blocks []int) {
	if cc.frozen.Load() {
		return
	}
	var changed *chunk
	err := cc.withLocks(ref, volume, func(c *chunk) error {
		if err := cc.tables.restoreLocked(c); err != nil || c.state == stateAbsent {
			return err
		}
		var buf blockBuf
		var damaged []int
		for _, block := range blocks {
			if c.unchecked.has(block) {
				continue
			}
			fails := c.readOrZero(&buf, block, mayWait) != nil
			if fails && !c.suspects.has(block) {
				damaged = append(damaged, block)
			} else if !fails {
				c.clearSuspect(block)
			}
		}
		if len(damaged) == 0 && !c.suspects.due {
			return nil
		}
		changed = c
		c.duePages = c.dirtyPages // A listed block must keep its right checksum.
		return cc.syncer.suspect(c, damaged, false)
	})
	if err == nil && changed != nil {
		err = cc.syncer.flushNow(changed)
	}
	if err != nil {
		cc.log.Error("cannot list the damaged blocks of a chunk", "chunk", ref.ID, "volume", volume, "err", err)
	}
}

// Damage returns the damage that a store without replicas has found so far: the first few damaged ranges of each file.
// A range is no longer listed once its blocks are overwritten or freed, and flushed.
func (s *Store) Damage() []backend.LostRange {
	_, ranges := s.suspects.list()
	return ranges
}

// Files returns the ids of all chunk files and layers, in order.
func (s *Store) Files() []backend.ChunkID { return s.index.ids() }

// Recover completes the crash recovery of one file, in a store without replicas. It checks the blocks that a power cut
// has left unchecked, because damage that occurs before that check would get a new checksum. It also rereads the blocks
// that the file lists as damaged, so that Damage reports them. Of a clean file without such blocks it reads only one
// page.
func (s *Store) Recover(ctx context.Context, id backend.ChunkID) error {
	if err := s.gate.use(ctx); err != nil {
		return err
	}
	defer s.gate.leave()
	h, listed, err := s.cache.peek(id)
	if err != nil || h.mark != markDirty && listed.n == 0 {
		return err
	}
	ref := backend.ChunkRef{ID: id, Size: h.size}
	c, err := s.cache.open(ref, s.volumes.get(h.volume))
	if err != nil {
		return err
	}
	s.marks.maintain(c)
	s.cache.recheckBlocks(ref, h.volume, listed.among(0, c.lay.blocks))
	return nil
}

// Scrub reads and verifies one file of a store without replicas. What it finds is in Damage afterwards. For pace see Verify.
func (s *Store) Scrub(ctx context.Context, id backend.ChunkID, pace func(bytes int64) error) error {
	h, listed, err := s.cache.peek(id)
	if err != nil || h.mark == markNone {
		s.countDamage(err)
		return err
	}
	ref := backend.ChunkRef{ID: id, Size: h.size}
	blocks, err := s.Verify(ctx, ref, h.volume, nil, pace)
	if len(blocks) > 0 {
		s.countDamage(&blockError{ref, h.volume, blocks})
	}
	s.countDamage(err)
	if err == nil && len(blocks)+listed.n > 0 {
		s.cache.recheckBlocks(ref, h.volume, append(blocks, listed.among(0, int(h.size/blockSize))...))
	}
	return err
}

// peek returns the header and the list of suspect blocks of a file, without loading its chunk. The header is zero if
// the file is gone or was never flushed.
func (cc *chunkCache) peek(id backend.ChunkID) (h header, listed blockSet, err error) {
	var head [pageSize]byte
	err = cc.files.withFile(func() error {
		f, err := cc.dir.fs.Open(cc.dir.pathOf(id))
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = f.ReadAt(head[:], 0)
		return err
	})
	if disk.NotExist(err) || isZero(head[:sectorSize]) && (err == nil || errors.Is(err, io.EOF)) {
		return header{}, blockSet{}, nil // The manifest reports a file that is lost.
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return header{}, blockSet{}, disk.Error("read "+id.String(), err)
	}
	h, err = decodeHeader((*[sectorSize]byte)(head[:]), headerMagic)
	if isDamage(err) && !cc.suspects.has(id) {
		cc.suspects.setUnusable(id, 0, 0)
	}
	if err != nil {
		return header{}, blockSet{}, fmt.Errorf("%v: %w", id, err)
	}
	return h, blocksIn(head[suspectOff:][:h.size/blockSize/8]), nil
}

const (
	// leastScrubRate is the lowest rate of a scrub in bytes per second, so that a small store is done soon.
	leastScrubRate = 1 << 20
	// scrubBurst is the most that is read without a pause.
	scrubBurst = 256 << 10
)

// ScrubPace returns a pace function for Verify that reads used bytes in half of every, the time between two scrubs.
func ScrubPace(ctx context.Context, used int64, every time.Duration) func(bytes int64) error {
	limit := rate.NewLimiter(rate.Limit(max(leastScrubRate, 2*float64(used)/every.Seconds())), scrubBurst)
	return func(bytes int64) (err error) {
		for ; bytes > 0 && err == nil; bytes -= scrubBurst {
			err = limit.WaitN(ctx, int(min(bytes, scrubBurst)))
		}
		return err
	}
}
