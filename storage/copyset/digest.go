package copyset

import (
	"context"
	"fmt"
	"hash/crc32"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// keptDigests is how many digests a replica remembers. Few are enough, because the leader asks right after their entry.
const keptDigests = 16

// digest has the checksums of a chunk's blocks as of the digest entry with that tag.
type digest struct {
	tag  uint64
	sums []uint32
	err  error
}

type digests struct {
	mu   sync.Mutex
	kept [keptDigests]digest
	next int
}

// zeroSum is the checksum of a block of zeros. It counts like a hole, because replicas may differ in which zeros they
// allocate.
var zeroSum = crc32.Checksum(make([]byte, BlockBytes), castagnoli)

// takeDigest notes the checksums that a chunk has now, when all entries before index are applied and none after
// it. It reads no data.
func (s *scrubber) takeDigest(index, tag uint64, chunk backend.ChunkID) {
	if index <= s.replay.last {
		return // a replayed entry: no leader waits for it, and the chunk may be newer than the entry
	}
	d := digest{tag: tag}
	info, exists := s.state.Chunks.Get(chunk)
	switch {
	case s.ceiling.Load() > index || s.gate.unknown(chunk):
		d.err = fmt.Errorf("%w: %v was copied from others, and may be newer than the entry", backend.ErrBusy, chunk)
	case exists:
		d.sums, d.err = s.verifiedSums(wholeChunk(info.Ref(chunk, s.opts.ID), info.Volume))
	}
	for i, sum := range d.sums {
		if sum == zeroSum {
			d.sums[i] = 0
		}
	}
	s.digests.mu.Lock()
	defer s.digests.mu.Unlock()
	s.digests.kept[s.digests.next%keptDigests] = d
	s.digests.next++
}

// verifiedSums refuses a chunk with unverified blocks: they must not outvote a good one.
func (s *scrubber) verifiedSums(in chunkPart) ([]uint32, error) {
	blocks, _, err := s.store.Unverified(s.ctx, in.ref, in.vol, in.first, in.count)
	if err != nil {
		return nil, err
	}
	if len(blocks) > 0 {
		return nil, fmt.Errorf("%w: %v has %d blocks that are unverified since a crash", backend.ErrBusy, in.ref.ID, len(blocks))
	}
	sums, _, err := s.store.Sums(s.ctx, in.ref, in.vol, nil)
	return sums, err
}

// digest implements Replica.Digest.
func (s *scrubber) digest(ctx context.Context, tag, minApplied uint64) ([]uint32, error) {
	if err := s.awaitApplied(ctx, minApplied); err != nil {
		return nil, err
	}
	s.digests.mu.Lock()
	defer s.digests.mu.Unlock()
	for _, d := range s.digests.kept {
		if d.tag == tag {
			return d.sums, d.err
		}
	}
	return nil, fmt.Errorf("%w: %v has no digest %#x", backend.ErrNotFound, s.opts.Self, tag)
}
