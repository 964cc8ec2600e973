package copyset

import (
	"context"
	"fmt"
	"hash/crc32"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// keptDigests is how many digests a replica remembers. Whoever wants one asks soon.
const keptDigests = 16

// digest is what a chunk had after an entry of the log that asked for it.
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

// zeroSum is the checksum of a block of zeros. Whether such a block has space is not the same on all replicas.
var zeroSum = crc32.Checksum(make([]byte, BlockBytes), castagnoli)

// takeDigest notes the checksums that a chunk has now, when all entries before index are applied and none after
// it. It reads no data.
func (f fsm) takeDigest(index, tag uint64, chunk backend.ChunkID) {
	if index <= f.replay.last {
		return // nobody asks any more, and the chunk may be newer than the entry
	}
	d := digest{tag: tag}
	info, exists := f.chunks.get(chunk)
	switch {
	case f.ceiling.Load() > index || f.reads.unknown(chunk):
		d.err = fmt.Errorf("%w: %v was copied from others, and may be newer than the entry", backend.ErrBusy, chunk)
	case exists:
		d.sums, d.err = f.verifiedSums(wholeChunk(info.ref(chunk, f.opts.ID), info.volume))
	}
	for i, sum := range d.sums {
		if sum == zeroSum {
			d.sums[i] = 0
		}
	}
	f.digests.mu.Lock()
	defer f.digests.mu.Unlock()
	f.digests.kept[f.digests.next%keptDigests] = d
	f.digests.next++
}

// verifiedSums refuses a chunk with unverified blocks: they must not outvote a good one.
func (f fsm) verifiedSums(in chunkPart) ([]uint32, error) {
	blocks, err := f.store.Unverified(f.ctx, in.ref, in.vol, in.first, in.count)
	if err != nil {
		return nil, err
	}
	if len(blocks) > 0 {
		return nil, fmt.Errorf("%w: %v has %d blocks that are unverified since a crash", backend.ErrBusy, in.ref.ID, len(blocks))
	}
	sums, _, err := f.store.Sums(f.ctx, in.ref, in.vol, nil)
	return sums, err
}

// Digest returns the checksums of the blocks of a chunk, 0 for zeros, as they were after the entry with that tag.
// It waits until the replica has applied minApplied. ErrNotFound if the replica does not remember.
func (r *Replica) Digest(ctx context.Context, tag, minApplied uint64) ([]uint32, error) {
	if err := r.awaitApplied(ctx, minApplied); err != nil {
		return nil, err
	}
	r.digests.mu.Lock()
	defer r.digests.mu.Unlock()
	for _, d := range r.digests.kept {
		if d.tag == tag {
			return d.sums, d.err
		}
	}
	return nil, fmt.Errorf("%w: %v has no digest %#x", backend.ErrNotFound, r.opts.Self, tag)
}

// MendRequest names blocks that differ from those of most replicas, though they match their checksums.
type MendRequest struct {
	Chunk  backend.ChunkRef
	Volume backend.VolumeID
	Blocks []int
	// From are the replicas that have the right ones.
	From []backend.ServerID
}

// Mend replaces blocks by those of other replicas.
func (r *Replica) Mend(ctx context.Context, req MendRequest) error {
	if err := req.Chunk.CheckRange(0, 0); err != nil {
		return err
	}
	for _, block := range req.Blocks {
		if block < 0 || int64(block) >= req.Chunk.Size/BlockBytes {
			return fmt.Errorf("%w: block %d of %v, which has %d", backend.ErrInvalid, block, req.Chunk.ID, req.Chunk.Size/BlockBytes)
		}
	}
	if info, exists := r.chunks.get(req.Chunk.ID); !exists || info.volume != req.Volume {
		return nil // it was deleted meanwhile
	}
	done := make(chan error, 1)
	r.repairs.add(&repairJob{ref: req.Chunk, vol: req.Volume, differ: req.Blocks, from: req.From}, func(err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
