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

// Without replicas, nobody can say after a power cut whether a mismatch is damage or an unflushed write. So the store finds
// damage early, and lists each damaged block durably before it reports the error. A listed block keeps its checksum.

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

// noteDamage lists the blocks of a *blockError. The caller holds no lock of the chunk.
func (cc *chunkCache) noteDamage(err error) {
	if err == nil || cc.opts.Replicated {
		return
	}
	if found, some := errors.AsType[*blockError](err); some {
		cc.judge(found.ref, found.volume, found.blocks)
	}
}

// judge reads blocks again, and durably makes those suspect that fail, and only those.
func (cc *chunkCache) judge(ref backend.ChunkRef, volume backend.VolumeID, blocks []int) {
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
				c.trust(block)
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

// Damage returns the first damaged ranges of each file of a store without replicas, as far as it is known. Damage ends when
// the blocks are written or freed, and flushed.
func (s *Store) Damage() []backend.LostRange {
	_, ranges := s.suspects.list()
	return ranges
}

// Files returns the ids of all chunk files and layers, in order.
func (s *Store) Files() []backend.ChunkID { return s.index.ids() }

// Recover finishes with one file what Open has begun, in a store without replicas. It checks the blocks that a power cut has
// left unchecked, before more of them can rot, and finds the damage that the file lists. For any other file it reads one page.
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
	s.cache.judge(ref, h.volume, listed.among(0, c.lay.blocks))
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
		s.cache.judge(ref, h.volume, append(blocks, listed.among(0, int(h.size/blockSize))...))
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
	// leastScrubRate is read per second, so that a small store is soon done.
	leastScrubRate = 1 << 20
	// scrubBurst is the most that is read without a pause.
	scrubBurst = 256 << 10
)

// ScrubPace returns a pace for Verify at which a store with so many bytes is read in half the time between two scrubs.
func ScrubPace(ctx context.Context, used int64, every time.Duration) func(bytes int64) error {
	limit := rate.NewLimiter(rate.Limit(max(leastScrubRate, 2*float64(used)/every.Seconds())), scrubBurst)
	return func(bytes int64) (err error) {
		for ; bytes > 0 && err == nil; bytes -= scrubBurst {
			err = limit.WaitN(ctx, int(min(bytes, scrubBurst)))
		}
		return err
	}
}
