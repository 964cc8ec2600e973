package state

import (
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

// applyRevert applies a revert. It drops what was written since the newest snapshot.
func (m *Machine) applyRevert(w *Writes, revert backend.Revert) (outcome, err error) {
	volume, to := revert.Snapshot.Split()
	if m.Volumes.raise(volume, revert.Epoch) == nil {
		return m.StaleEpoch(volume, revert.Epoch), nil
	}
	v, _ := m.Layers.VersionsOf(volume)
	if !v.Has(to) {
		return fmt.Errorf("%w: the snapshot to go back to was removed: %v", backend.ErrInvalid, revert.Snapshot), nil
	}
	var homes []backend.ChunkRef
	for _, id := range revert.Chunks {
		info, _ := m.Chunks.Get(id)
		if s := m.Layers.get(id); info.Volume == volume && len(s) > 0 && s[len(s)-1].Version > to {
			home := s.home(s.spanOf(v, Present))
			m.Layers.pending[id] = s.reverted(home, to)
			homes = append(homes, LayerRef(info.Ref(id, m.id), home))
		}
	}
	v.Prepared = false
	if err := m.publishLinks(w, volume, v); err != nil {
		return nil, err
	}
	for _, home := range homes {
		m.addToLayer(w, backend.Op{Kind: backend.OpTrim, Volume: volume, Epoch: StoreEpoch, Chunk: home, Len: home.Size})
		if err := w.makeRoom(); err != nil {
			return nil, err
		}
	}
	m.MergeDue.Store(true)
	return nil, nil
}

// publishLinks publishes the stacks whose spans have changed, and then raises the serial, which invalidates the moves
// that were read before. The order matters: a move with the new serial must not have been read from the old stacks.
func (m *Machine) publishLinks(w *Writes, volume backend.VolumeID, v Versions) error {
	if err := w.run(); err != nil {
		return err
	}
	v.Serial++
	m.Layers.SetVersions(volume, v)
	return nil
}

// reverted returns a stack whose layers from home on are empty, and lie on those of the version to.
func (s Stack) reverted(home, to uint32) Stack {
	none := make(BlockMap, len(s[0].Blocks))
	s = slices.Clone(s)
	i, exists := s.Find(home)
	if !exists {
		s = slices.Insert(s, i, Layer{Version: home})
	}
	for s[i].Link = to; i < len(s); i++ {
		s[i].Blocks = none
	}
	s.dropIdleLinks()
	return s
}

// dropIdleLinks drops the links that skip no layer, in a stack that is not published yet.
func (s Stack) dropIdleLinks() {
	for i := range s {
		if i == 0 || s[i-1].Version <= s[i].Link {
			s[i].Link = 0
		}
	}
}

func (s Stack) hasLinks() bool {
	return slices.ContainsFunc(s, func(l Layer) bool { return l.Link != 0 })
}

// spanOf returns the span that a version is in, for this chunk.
func (s Stack) spanOf(v Versions, version uint32) span {
	in := v.spanOf(version)
	for _, l := range s {
		if l.Link == 0 {
			continue
		}
		for _, last := range [2]uint32{l.Link, l.Version - 1} {
			if last < version {
				in.from = max(in.from, last+1)
			} else {
				in.upTo = min(in.upTo, last)
			}
		}
	}
	return in
}

// unreached returns the layers that the volume and all its snapshots skip. They stay unreachable, because a new
// snapshot or a revert reaches only layers that the volume or a snapshot already reaches.
func (s Stack) unreached(v Versions) (layers []uint32) {
	if !s.hasLinks() {
		return nil
	}
	reached := make([]bool, len(s))
	enter := func(upTo uint32) {
		if above, _ := s.Find(upTo + 1); above > 0 {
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
			layers = append(layers, l.Version)
		}
	}
	return layers
}
