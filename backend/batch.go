package backend

import (
	"iter"
	"maps"
	"slices"
)

// A batch has up to batchChunks chunks from each of up to batchCopysets copysets. That takes a few seconds at
// most to delete, and a thin volume still needs few calls.
const (
	batchChunks   = 512
	batchCopysets = 4
)

// ChunkBatches divides the chunks of segments into arguments for Chunks.Usage or Chunks.Delete, which make a
// call for each copyset that they are given.
func ChunkBatches(segments []Segment) iter.Seq[[]ChunkRef] {
	return func(yield func([]ChunkRef) bool) {
		of := map[CopysetID][]ChunkRef{}
		for _, s := range segments {
			for _, chunk := range s.Chunks {
				of[chunk.Copyset] = append(of[chunk.Copyset], chunk)
			}
		}
		for queue := slices.Sorted(maps.Keys(of)); len(queue) > 0; {
			var batch []ChunkRef
			for range min(len(queue), batchCopysets) {
				id, n := queue[0], min(len(of[queue[0]]), batchChunks)
				batch, of[id], queue = append(batch, of[id][:n]...), of[id][n:], queue[1:]
				if len(of[id]) > 0 {
					queue = append(queue, id)
				}
			}
			if !yield(batch) {
				return
			}
		}
	}
}
