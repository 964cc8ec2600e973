package copyset

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// A revert gives a chunk an empty layer with a link: below it come the layers of a snapshot, and those in
// between are skipped. They stay for the snapshots that show them.
//
//	layer 0 ◄── 2 ◄── 3 ◄── 4      the snapshot of version 4
//	            ▲
//	            └────────── 5      the volume, reverted to version 2
//
// Both ends of a link divide spans as snapshots do, so nothing is written or merged across them. A layer that
// nothing reaches any more is deleted, and a link that skips nothing is dropped.

// Revert is that of backend.Reverter. Only the leader serves it.
func (r *Replica) Revert(ctx context.Context, revert backend.Revert) error {
	if err := revert.Check(); err != nil {
		return err
	}
	return r.command(ctx, kindRevert, len(revert.Chunks), encodeRevert(revert))
}

// gatherRevert applies a revert. It drops what was written since the newest snapshot.
func (f fsm) gatherRevert(w *wave, revert backend.Revert) (outcome, err error) {
	volume, to := revert.Snapshot.Split()
	if f.volumes.raise(volume, revert.Epoch) == nil {
		return f.staleEpoch(volume, revert.Epoch), nil
	}
	v, _ := f.layers.versionsOf(volume)
	if !v.has(to) {
		return fmt.Errorf("%w: the snapshot to go back to was removed: %v", backend.ErrInvalid, revert.Snapshot), nil
	}
	var homes []backend.ChunkRef
	for _, id := range revert.Chunks {
		info, _ := f.chunks.get(id)
		if s := f.layers.get(id); info.volume == volume && len(s) > 0 && s[len(s)-1].version > to {
			home := s.home(s.spanOf(v, present))
			f.layers.pending[id] = s.reverted(home, to)
			homes = append(homes, layerRef(info.ref(id, f.opts.ID), home))
		}
	}
	v.prepared = false
	if err := f.publishLinks(w, volume, v); err != nil {
		return nil, err
	}
	for _, home := range homes {
		f.addToLayer(w, backend.Op{Kind: backend.OpTrim, Volume: volume, Epoch: storeEpoch, Chunk: home, Len: home.Size})
		if err := f.makeRoom(w); err != nil {
			return nil, err
		}
	}
	f.mergeDue.Store(true)
	return nil, nil
}

// publishLinks shows stacks whose spans have changed, and voids the moves that were read before. In this
// order: a move with the new serial must not have been read from the old stacks.
func (f fsm) publishLinks(w *wave, volume backend.VolumeID, v versions) error {
	if err := f.runWave(w); err != nil {
		return err
	}
	v.serial++
	f.layers.setVersions(volume, v)
	return nil
}

// reverted returns a stack whose layers from home on are empty, and lie on those of the version to.
func (s stack) reverted(home, to uint32) stack {
	none := make(blockMap, len(s[0].blocks))
	s = slices.Clone(s)
	i, exists := s.find(home)
	if !exists {
		s = slices.Insert(s, i, layer{version: home})
	}
	for s[i].link = to; i < len(s); i++ {
		s[i].blocks = none
	}
	s.dropIdleLinks()
	return s
}

// dropIdleLinks drops the links that skip no layer, in a stack that nobody else has yet.
func (s stack) dropIdleLinks() {
	for i := range s {
		if i == 0 || s[i-1].version <= s[i].link {
			s[i].link = 0
		}
	}
}

func (s stack) hasLinks() bool {
	return slices.ContainsFunc(s, func(l layer) bool { return l.link != 0 })
}

// spanOf returns the span that a version is in, for this chunk.
func (s stack) spanOf(v versions, version uint32) span {
	in := v.spanOf(version)
	for _, l := range s {
		if l.link == 0 {
			continue
		}
		for _, last := range [2]uint32{l.link, l.version - 1} {
			if last < version {
				in.from = max(in.from, last+1)
			} else {
				in.upTo = min(in.upTo, last)
			}
		}
	}
	return in
}

// unreached returns the layers that the volume and all its snapshots skip. That is for good: a new snapshot, or
// a revert, reaches only what one of these does.
func (s stack) unreached(v versions) (layers []uint32) {
	if !s.hasLinks() {
		return nil
	}
	reached := make([]bool, len(s))
	enter := func(upTo uint32) {
		if above, _ := s.find(upTo + 1); above > 0 {
			reached[above-1] = true
		}
	}
	for _, snapshot := range v.snapshots {
		enter(snapshot)
	}
	reached[len(s)-1] = true
	for i, l := range slices.Backward(s) {
		if reached[i] {
			enter(l.below())
		} else {
			layers = append(layers, l.version)
		}
	}
	return layers
}
