package embedded

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
)

const (
	// mergeRetry is the pause after layers could not be merged.
	mergeRetry = 10 * time.Minute
	// After each chunk, the merger pauses for the time that the chunk took, divided by mergePause. The pause is short
	// because most of that time is spent waiting for the disk.
	mergePause = 4
)

// mergeLayers frees the space of removed snapshots and of rollbacks, until Close.
func (b *Backend) mergeLayers(store *chunkstore.Store) {
	// The first round is for what the last process has left.
	for pause := time.Duration(0); waits.Nap(b.background, pause, b.mds.Reapable()); {
		pause = waits.Forever
		if err := b.mergeAll(store); err != nil && b.background.Err() == nil {
			b.log.Error("the space of removed snapshots is not free yet", "retry_in", mergeRetry, "err", err)
			pause = mergeRetry
		}
	}
}

// mergeAll merges the layers of the volumes that have lost a snapshot or were rolled back. If one fails, it goes on with
// the others, and returns the first error.
func (b *Backend) mergeAll(store *chunkstore.Store) (first error) {
	s := &b.snapshots
	s.mu.Lock()
	first = b.forgetRemoved(b.background) // a snapshot that is kept for clones is removed with the last of them
	due := s.unmerged
	s.unmerged = map[backend.VolumeID]bool{}
	s.mu.Unlock()
	// Deletions go first: they are quick, and free the space that merges need.
	for _, step := range []func(context.Context, *chunkstore.Store, backend.VolumeID) error{b.dropUnreached, b.mergeVolume} {
		for id := range due {
			err := step(b.background, store, id)
			if err != nil && !errors.Is(err, backend.ErrNotFound) { // it was purged meanwhile
				first = cmp.Or(first, err)
				s.mu.Lock()
				s.unmerged[id] = true
				s.mu.Unlock()
			}
		}
	}
	return first
}

// dropUnreached deletes the layers that rollbacks have left behind, and then forgets the links that skipped only those.
func (b *Backend) dropUnreached(ctx context.Context, store *chunkstore.Store, id backend.VolumeID) error {
	s := &b.snapshots
	s.mu.Lock()
	versions := s.loaded[id]
	s.mu.Unlock()
	if len(versions.Links) == 0 {
		return nil
	}
	segments, err := b.mds.Segments(ctx, id)
	if err != nil {
		return err
	}
	for batch := range backend.ChunkBatches(segments) {
		if err := store.DropUnreached(ctx, id, batch); err != nil {
			return err
		}
	}
	idle := versions.IdleLinks()
	if len(idle) == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Join(b.mds.ForgetLinks(ctx, id, idle), b.loadVersions(ctx))
}

// mergeVolume merges the layers of all chunks of a volume. If one chunk fails, it continues with the others, and
// returns the first error.
func (b *Backend) mergeVolume(ctx context.Context, store *chunkstore.Store, id backend.VolumeID) (first error) {
	segments, err := b.mds.Segments(ctx, id)
	if err != nil {
		return err
	}
	for _, segment := range segments {
		if !store.HasLayersAbove(0, segment.Chunks) {
			continue
		}
		for _, chunk := range segment.Chunks {
			began := time.Now()
			first = cmp.Or(first, store.Merge(ctx, id, chunk))
			if err := b.throttle(time.Since(began) / mergePause); err != nil {
				return err
			}
		}
	}
	return first
}

// throttle pauses for d, unless that is too short to matter. It returns an error if the Backend is being closed.
func (b *Backend) throttle(d time.Duration) error {
	if d >= time.Millisecond {
		waits.Sleep(b.background, d)
	}
	return b.background.Err()
}
