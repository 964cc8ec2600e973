package embedded

import (
	"context"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// chunkLister lists the chunks of a chunk store.
type chunkLister interface {
	ChunkIDs(ctx context.Context) ([]backend.ChunkID, error)
}

// orphanCandidates lists the chunks in the store, before the first operation. A listed chunk that is in no segment is
// an orphan. It cannot become part of a segment later, because ids are never reused.
//
// If a chunk has an id that the metadata have not allocated yet, an older copy of the metadata has been restored. Then
// all ids up to the newest chunk's are skipped, so that new segments do not get old data. Chunks with such ids are
// never deleted as orphans, since the newer metadata may still be put back.
func (b *Backend) orphanCandidates(chunks chunkLister) ([]backend.ChunkID, error) {
	ids, err := chunks.ChunkIDs(b.background)
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	last, err := b.mds.LastChunkID(b.background)
	if err != nil {
		return nil, err
	}
	if newest := slices.Max(ids); newest > last {
		b.log.Error("chunks are newer than the metadata: an older meta.db was restored; unknown chunks are kept",
			"newest_chunk", uint64(newest), "last_allocated", uint64(last))
		return nil, b.mds.SkipChunkIDs(b.background, newest)
	}
	skipped, err := b.mds.SkippedChunkIDs(b.background)
	return slices.DeleteFunc(ids, func(id backend.ChunkID) bool { return id <= skipped }), err
}

// deleteOrphans deletes the candidates that are in no segment. A crash leaves them if it comes
// after the deletion of a segment and before that of its chunks.
func (b *Backend) deleteOrphans(candidates []backend.ChunkID) {
	orphans := make(map[backend.ChunkID]struct{}, len(candidates))
	for _, id := range candidates {
		orphans[id] = struct{}{}
	}
	if len(orphans) == 0 {
		return
	}
	err := b.mds.EachChunk(b.background, func(c backend.ChunkRef) { delete(orphans, c.ID) })
	if err == nil && len(orphans) > 0 {
		refs := make([]backend.ChunkRef, 0, len(orphans))
		for id := range orphans {
			refs = append(refs, backend.ChunkRef{ID: id})
		}
		err = b.purger.DeletePaced(b.background, noVolume, refs)
	}
	switch {
	case b.background.Err() != nil: // the next process continues
	case err != nil:
		b.log.Error("deletion of orphan chunks failed", "orphans", len(orphans), "err", err)
	case len(orphans) > 0:
		b.log.Info("orphan chunks deleted", "chunks", len(orphans))
	}
}

// noVolume stands for the unknown volume of an orphan.
const noVolume backend.VolumeID = 0
