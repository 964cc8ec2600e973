package copyset

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// ScrubResult counts the chunks that a scrub looked at, found damaged, and repaired.
type ScrubResult struct{ Chunks, Damaged, Repaired int }

// compareShare: for the pace, to compare a chunk counts like reading this part of it. It reads little, but
// clients wait for its entry, and for the answers to be made.
const compareShare = 16

// Scrub reads and verifies every chunk, and repairs damaged ones from peers. pace is called with the number of
// bytes after each small step, nil for no bound.
func (r *Replica) Scrub(ctx context.Context, pace func(bytes int64) error) (ScrubResult, error) {
	if pace == nil {
		pace = func(int64) error { return nil }
	}
	var res ScrubResult
	for _, id := range r.chunks.ids() {
		info, exists := r.chunks.get(id)
		if !exists {
			continue
		}
		ref := info.ref(id, r.opts.ID)
		res.Chunks++
		replaying := r.applied.Load() < r.replay.last
		bad, err := r.store.Verify(ctx, ref, info.volume, nil, pace)
		if len(bad) == 0 && !errors.Is(err, backend.ErrChecksum) {
			if err != nil {
				return res, err
			}
			if r.isDisputed(ctx, wholeChunk(ref, info.volume)) {
				res.Damaged++
			}
			continue
		}
		// During a replay, a later entry may have removed the file. The repair finds out.
		doubtful := replaying && len(bad) == 0
		if !doubtful {
			res.Damaged++
		}
		done := make(chan error, 1)
		r.repairs.request(ref, info.volume, func(err error) { done <- err })
		select {
		case err := <-done:
			if err == nil && !doubtful {
				res.Repaired++
			} else if err != nil && doubtful {
				res.Damaged++
			}
		case <-ctx.Done():
			return res, ctx.Err()
		}
	}
	return res, nil
}

// isDisputed confirms the unverified blocks of a chunk, and reports whether the replicas cannot agree on some.
func (r *Replica) isDisputed(ctx context.Context, in chunkPart) bool {
	if blocks, _ := r.store.Unverified(ctx, in.ref, in.vol, in.first, in.count); len(blocks) == 0 {
		return false
	}
	v, err := r.confirm(ctx, in, askAll)
	if err != nil || !v.complete || len(v.open) == 0 {
		return false // runConfirm goes on with what is left
	}
	r.slog.Error("blocks of a chunk differ on all replicas: nobody knows which ones are right", "chunk", in.ref.ID, "volume", in.vol, "blocks", len(v.open))
	return true
}

// Compare finds blocks that match their checksums, but are not the same on all replicas. A write that the disk has
// dropped looks like that, and rot that an older program took for a write. Through the log, every replica notes the
// checksums of a chunk at the same moment; the majority is right, and the others copy its blocks. Only the
// leader can do this, and only when all replicas know such entries. pace is as for Scrub.
func (r *Replica) Compare(ctx context.Context, pace func(bytes int64) error) (ScrubResult, error) {
	var res ScrubResult
	for _, id := range r.chunks.ids() {
		info, exists := r.chunks.get(id)
		if !exists {
			continue
		}
		ref := info.ref(id, r.opts.ID)
		if pace != nil {
			if err := pace(ref.Size / compareShare); err != nil {
				return res, err
			}
		}
		sums, err := r.digestsOf(ctx, id)
		if errors.Is(err, backend.ErrNotLeader) || ctx.Err() != nil {
			return res, err
		}
		if err != nil {
			// A replica is away, or copies the chunk: the next scrub looks again.
			r.slog.Info("cannot compare a chunk with the other replicas now", "chunk", id, "err", err)
			continue
		}
		res.Chunks++
		odd := compareSums(sums)
		if len(odd.blocks) == 0 && odd.undecided == 0 {
			continue
		}
		res.Damaged++
		if r.mendOdd(ctx, ref, info.volume, odd) {
			res.Repaired++
		}
	}
	return res, nil
}

// digestsOf returns the checksums that a chunk has on each replica at the same entry.
func (r *Replica) digestsOf(ctx context.Context, chunk backend.ChunkID) (map[backend.ServerID][]uint32, error) {
	tag := rand.Uint64() | 1
	applied := make(chan error, 1)
	if err := r.prop.command(kindDigest, 0, encodeDigest(tag, chunk), func(err error) { applied <- err }); err != nil {
		return nil, err
	}
	select {
	case err := <-applied:
		if err != nil {
			return nil, err
		}
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	index := r.applied.Load()
	r.prop.sendCommitIndex()
	voters := r.node.Voters()
	ctx, cancel := context.WithTimeout(ctx, repairTimeout)
	defer cancel()
	all := make(map[backend.ServerID][]uint32, len(voters))
	for _, server := range voters {
		var err error
		if server == r.opts.Self {
			all[server], err = r.Digest(ctx, tag, index)
		} else {
			all[server], err = r.opts.Peers.Digest(ctx, server, r.opts.ID, tag, index)
		}
		if err != nil {
			return nil, fmt.Errorf("%v: %w", server, err)
		}
	}
	return all, nil
}

// oddBlocks are those in which a replica differs from the majority. undecided counts the blocks without one.
type oddBlocks struct {
	blocks    map[backend.ServerID][]int
	undecided int
}

// compareSums finds out which replicas are in the minority, block by block.
func compareSums(sums map[backend.ServerID][]uint32) oddBlocks {
	odd := oddBlocks{blocks: map[backend.ServerID][]int{}}
	most := 0
	for _, one := range sums {
		most = max(most, len(one))
	}
	at := func(one []uint32, block int) uint32 {
		if block < len(one) {
			return one[block]
		}
		return 0 // a chunk without data
	}
	first := sums[slices.Min(slices.Collect(maps.Keys(sums)))]
	for block := range most {
		same := true
		for _, one := range sums {
			same = same && at(one, block) == at(first, block)
		}
		if same {
			continue
		}
		votes := map[uint32]int{}
		for _, one := range sums {
			votes[at(one, block)]++
		}
		right, decided := uint32(0), false
		for sum, n := range votes {
			if 2*n > len(sums) {
				right, decided = sum, true
			}
		}
		if !decided {
			odd.undecided++
			continue
		}
		for server, one := range sums {
			if at(one, block) != right {
				odd.blocks[server] = append(odd.blocks[server], block)
			}
		}
	}
	return odd
}

// mendOdd has the replicas in the minority copy the blocks of the others, this one first. It reports whether
// all are the same then.
func (r *Replica) mendOdd(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, odd oddBlocks) bool {
	if odd.undecided > 0 {
		r.slog.Error("blocks of a chunk differ on all replicas: nobody knows which ones are right", "chunk", ref.ID, "volume", vol, "blocks", odd.undecided)
	}
	voters := r.node.Voters()
	right := slices.DeleteFunc(slices.Clone(voters), func(id backend.ServerID) bool { return len(odd.blocks[id]) > 0 })
	slices.SortFunc(voters, func(a, b backend.ServerID) int {
		switch r.opts.Self {
		case a:
			return -1
		case b:
			return 1
		}
		return int(int64(a) - int64(b))
	})
	mended := odd.undecided == 0
	for _, server := range voters {
		blocks := odd.blocks[server]
		if len(blocks) == 0 {
			continue
		}
		r.slog.Warn("blocks of a chunk differ from those of most replicas: they are copied from them", "chunk", ref.ID, "volume", vol, "on", uint32(server), "blocks", len(blocks))
		req := MendRequest{Chunk: ref, Volume: vol, Blocks: blocks, From: right}
		var err error
		if server == r.opts.Self {
			err = r.Mend(ctx, req)
		} else {
			err = r.opts.Peers.Mend(ctx, server, r.opts.ID, req)
		}
		if err != nil {
			r.slog.Error("cannot mend a replica", "chunk", ref.ID, "on", uint32(server), "err", err)
			mended = false
		}
	}
	return mended
}
