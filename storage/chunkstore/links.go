package chunkstore

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// A rollback must work on a full disk and with damaged blocks, so it copies nothing. It gives the volume a new version
// with a link to the snapshot's version, and reads skip the layers in between. The skipped layers stay for the
// snapshots that need them.
//
//	layer 0 ◄── 2 ◄── 3 ◄── 4      the snapshot of version 4
//	            ▲
//	            └────────── 6      the volume, rolled back to version 2
//
// A layer that neither the volume nor a snapshot reaches is deleted. A link that skips only deleted layers is idle: it
// has no effect, and is removed from the metadata.

// present is above all versions: it stands for the volume as it is now.
const present = math.MaxUint32

// reaches reports whether a read of the volume as of version upTo looks at the layer of the given version, following
// the links.
func (v *Versions) reaches(upTo, layer uint32) bool {
	for _, link := range slices.Backward(v.Links) {
		switch {
		case link.From > upTo:
		case layer >= link.From:
			return layer <= upTo
		case link.To == 0:
			return false
		default:
			upTo = link.To
		}
	}
	return layer <= upTo
}

// reached says whether the volume or a snapshot reaches the layer of a version. If not, none ever will.
func (v *Versions) reached(layer uint32) bool {
	return v.reaches(present, layer) || slices.ContainsFunc(v.Snapshots, func(s uint32) bool { return v.reaches(s, layer) })
}

// IdleLinks returns the links that make no difference once DropUnreached has run for all chunks of the volume.
func (v *Versions) IdleLinks() (idle []backend.Link) {
	// Each run of versions that are reached ends at a snapshot, at the end of a link, or in the present.
	ends := slices.Clone(v.Snapshots)
	for _, link := range v.Links {
		ends = append(ends, link.To)
	}
	for _, link := range v.Links {
		skipsSome := slices.ContainsFunc(ends, func(end uint32) bool { return link.To < end && end < link.From && v.reached(end) })
		if !skipsSome || !v.reached(link.From) {
			idle = append(idle, link)
		}
	}
	return idle
}

// DropUnreached durably deletes those layers of the given chunks that neither the volume nor a snapshot reaches after a
// rollback. It reads none of them, and needs no free space. The chunks can be used meanwhile.
func (s *Store) DropUnreached(ctx context.Context, volume backend.VolumeID, chunks []backend.ChunkRef) error {
	if err := s.gate.use(ctx); err != nil {
		return err
	}
	defer s.gate.leave()
	if err := s.layers.dropUnreached(volume, chunks); err != nil {
		return fmt.Errorf("delete what a rollback has left of %v: %w", volume, err)
	}
	return nil
}

func (l *layers) dropUnreached(volume backend.VolumeID, chunks []backend.ChunkRef) error {
	l.merging.Lock()
	defer l.merging.Unlock()
	versions := l.versionsOf(volume)
	if versions == nil || len(versions.Links) == 0 {
		return nil
	}
	var files []backend.ChunkRef
	for _, ref := range chunks {
		files = l.appendFiles(files, ref)
	}
	files = slices.DeleteFunc(files, func(file backend.ChunkRef) bool {
		_, version := splitLayerID(file.ID)
		return versions.reached(version)
	})
	if err := l.cache.removeFiles(files); err != nil {
		return err
	}
	for _, file := range files {
		chunk, version := splitLayerID(file.ID)
		if st := l.stacks.lookup(chunk); st != nil {
			st.mu.Lock()
			l.forgetLayer(st, version)
			st.mu.Unlock()
		}
	}
	// A trim or a merge may have removed such a layer before. A crash must not bring it back when its link is gone.
	return l.cache.syncRemovals(chunks)
}
