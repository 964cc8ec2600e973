package copyset

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// ScrubResult counts the chunks that a scrub looked at, found damaged, and repaired.
type ScrubResult struct{ Chunks, Damaged, Repaired int }

// compareShare sets the cost of a comparison for the pace: it counts like reading 1/compareShare of the chunk. It reads
// little, but clients wait while its entry is committed and the checksums are collected.
const compareShare = 16

// scrubber verifies chunks against their checksums, and against the other replicas.
type scrubber struct {
	*core
	prop     *proposer
	replay   *replay
	repairs  *repairer
	verifier *verifier
	digests  digests
}

// scrub implements Replica.Scrub.
func (s *scrubber) scrub(ctx context.Context, pace func(bytes int64) error) (ScrubResult, error) {
	if pace == nil {
		pace = func(int64) error { return nil }
	}
	var res ScrubResult
	for _, id := range s.state.Chunks.Ids() {
		info, exists := s.state.Chunks.Get(id)
		if !exists {
			continue
		}
		ref := info.Ref(id, s.opts.ID)
		res.Chunks++
		replaying := s.applied.Load() < s.replay.last
		bad, err := s.store.Verify(ctx, ref, info.Volume, nil, pace)
		if len(bad) == 0 && !errors.Is(err, backend.ErrChecksum) {
			if err != nil {
				return res, err
			}
			if s.verifier.isDisputed(ctx, wholeChunk(ref, info.Volume)) {
				res.Damaged++
			}
			continue
		}
		// During a replay, a later entry may have removed the file. The repair finds out.
		doubtful := replaying && len(bad) == 0
		if !doubtful {
			res.Damaged++
		}
		switch err := s.repairs.repairNow(ctx, &repairJob{ref: ref, vol: info.Volume}); {
		case err != nil && ctx.Err() != nil:
			return res, ctx.Err()
		case err == nil && !doubtful:
			res.Repaired++
		case err != nil && doubtful:
			res.Damaged++
		}
	}
	return res, nil
}

// compare implements Replica.Compare.
func (s *scrubber) compare(ctx context.Context, pace func(bytes int64) error) (ScrubResult, error) {
	var res ScrubResult
	for _, id := range s.state.Chunks.Ids() {
		info, exists := s.state.Chunks.Get(id)
		if !exists {
			continue
		}
		ref := info.Ref(id, s.opts.ID)
		if pace != nil {
			if err := pace(ref.Size / compareShare); err != nil {
				return res, err
			}
		}
		sums, err := s.digestsOf(ctx, id)
		if errors.Is(err, backend.ErrNotLeader) || ctx.Err() != nil {
			return res, err
		}
		if err != nil {
			// A replica is away, or copies the chunk: the next scrub looks again.
			s.slog.Info("cannot compare a chunk with the other replicas now", "chunk", id, "err", err)
			continue
		}
		res.Chunks++
		odd := compareSums(sums)
		if len(odd.blocks) == 0 && odd.undecided == 0 {
			continue
		}
		res.Damaged++
		if s.mendMinority(ctx, ref, info.Volume, odd) {
			res.Repaired++
		}
	}
	return res, nil
}

// digestsOf returns the checksums that a chunk has on each replica at the same entry.
func (s *scrubber) digestsOf(ctx context.Context, chunk backend.ChunkID) (map[backend.ServerID][]uint32, error) {
	tag := rand.Uint64() | 1
	applied := make(chan error, 1)
	if err := s.prop.command(state.KindDigest, 0, state.EncodeDigest(tag, chunk), func(err error) { applied <- err }); err != nil {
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
	index := s.applied.Load()
	s.prop.sendCommitIndex()
	voters := s.node.Voters()
	ctx, cancel := context.WithTimeout(ctx, repairTimeout)
	defer cancel()
	all := make(map[backend.ServerID][]uint32, len(voters))
	for _, server := range voters {
		var err error
		if server == s.opts.Self {
			all[server], err = s.digest(ctx, tag, index)
		} else {
			all[server], err = s.opts.Peers.Digest(ctx, server, s.opts.ID, tag, index)
		}
		if err != nil {
			return nil, fmt.Errorf("%v: %w", server, err)
		}
	}
	return all, nil
}

// minorityBlocks has, for each replica, the blocks in which it differs from the majority. undecided counts the blocks
// without a majority.
type minorityBlocks struct {
	blocks    map[backend.ServerID][]int
	undecided int
}

// compareSums finds out which replicas are in the minority, block by block.
func compareSums(sums map[backend.ServerID][]uint32) minorityBlocks {
	odd := minorityBlocks{blocks: map[backend.ServerID][]int{}}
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

// mendMinority makes the replicas in the minority copy the majority's blocks, this replica first. It reports whether all
// replicas agree afterwards.
func (s *scrubber) mendMinority(ctx context.Context, ref backend.ChunkRef, vol backend.VolumeID, odd minorityBlocks) bool {
	if odd.undecided > 0 {
		s.slog.Error("blocks of a chunk differ on all replicas: nobody knows which ones are right", "chunk", ref.ID, "volume", vol, "blocks", odd.undecided)
	}
	voters := s.node.Voters()
	right := slices.DeleteFunc(slices.Clone(voters), func(id backend.ServerID) bool { return len(odd.blocks[id]) > 0 })
	slices.SortFunc(voters, func(a, b backend.ServerID) int {
		switch s.opts.Self {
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
		s.slog.Warn("blocks of a chunk differ from those of most replicas: they are copied from them", "chunk", ref.ID, "volume", vol, "on", uint32(server), "blocks", len(blocks))
		req := MendRequest{Chunk: ref, Volume: vol, Blocks: blocks, From: right}
		var err error
		if server == s.opts.Self {
			err = s.repairs.mend(ctx, req)
		} else {
			err = s.opts.Peers.Mend(ctx, server, s.opts.ID, req)
		}
		if err != nil {
			s.slog.Error("cannot mend a replica", "chunk", ref.ID, "on", uint32(server), "err", err)
			mended = false
		}
	}
	return mended
}
