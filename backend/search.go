package backend

import "context"

// Searcher is a Meta that can narrow a listing, so that it does not cost more with every other volume. The caller
// still has to choose among the results: an MDS of an earlier release returns the whole listing.
type Searcher interface {
	// SearchVolumes is Meta.Volumes, but may leave out those whose names begin with none of the prefixes. These
	// include dir, and have no leading slash.
	SearchVolumes(ctx context.Context, dir string, prefixes []string) ([]VolumeInfo, error)
	// SearchRecycled is Meta.Recycled, but may leave out those that have neither this decimal id nor this name.
	SearchRecycled(ctx context.Context, idOrName string) ([]VolumeInfo, error)
}
