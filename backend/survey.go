package backend

import "context"

// Surveyor is Chunks that describes many chunks in a few round trips.
type Surveyor interface {
	// Survey answers a question for whole chunks of one size. It leaves out the later chunks if they are too much work
	// for one call. A chunk's entry is nil if the caller must ask about it separately, which also yields the error.
	Survey(ctx context.Context, q Survey, chunks []ChunkRef) map[ChunkID][]Extent
}

// Survey is the question of Chunks.Extents or, with Changes, that of Layers.Changes.
type Survey struct {
	View    VolumeID
	Changes bool
	Since   uint32
}
