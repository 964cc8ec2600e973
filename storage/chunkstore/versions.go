package chunkstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Versions describes the versions of one volume: the current one, its snapshots, and the links of its rollbacks.
type Versions struct {
	// Head is the version that clients write. It grows with every snapshot, and is never reused.
	Head uint32
	// Snapshots are the versions that snapshots show, in ascending order, all below Head.
	Snapshots []uint32
	// Clone says that the volume reads from a source where no layer has a block. So a freed block must always be
	// recorded in a layer, to hide the source.
	Clone bool
	// Links are in ascending order of From, which is at most Head: see links.go.
	Links []backend.Link
}

// isImmutable reports whether a snapshot or a link depends on the present content of a layer, so that the layer must not
// change.
func (v *Versions) isImmutable(layer uint32) bool {
	return len(v.Snapshots) > 0 && v.Snapshots[len(v.Snapshots)-1] >= layer || len(v.Links) > 0 && v.Links[len(v.Links)-1].From > layer
}

// apart says whether a snapshot or an end of a link lies between two layers, so that they must not be merged.
func (v *Versions) apart(lower, upper uint32) bool {
	between := func(last uint32) bool { return lower <= last && last < upper }
	return slices.ContainsFunc(v.Snapshots, between) ||
		slices.ContainsFunc(v.Links, func(l backend.Link) bool { return between(l.To) || between(l.From-1) })
}

// versions has the volumes that have, or had, snapshots. Operations on others never look at layers.
// It is replaced as a whole, and shares the unchanged shards with its predecessor.
type versions [versionShards]map[backend.VolumeID]*Versions

const versionShards = 256

// versionsOf returns nil for a volume that never had a snapshot. id may be that of a snapshot.
func (l *layers) versionsOf(id backend.VolumeID) *Versions {
	all := l.versions.Load()
	if all == nil {
		return nil
	}
	volume, _ := id.Split()
	return all[volume%versionShards][volume]
}

// SetVersions sets the versions of volumes, after the metadata have recorded them. It takes effect for all these
// volumes at one moment: a change that is submitted after another was acknowledged never goes to an older version than
// that one. It returns when no change can reach the older versions any more. After Open, call it for each volume that
// ever had a snapshot, before the first operation.
func (s *Store) SetVersions(ctx context.Context, of map[backend.VolumeID]Versions) error {
	if !s.opts.Layers {
		return fmt.Errorf("%w: a chunk store without layers has no versions", backend.ErrNotSupported)
	}
	if err := s.gate.use(ctx); err != nil {
		return err
	}
	defer s.gate.leave()
	s.layers.setVersions(of, s.queues.awaitChanges)
	return nil
}

// setVersions implements Store.SetVersions. drain must wait until all changes that have begun are applied.
func (l *layers) setVersions(of map[backend.VolumeID]Versions, drain func()) {
	l.publishing.Lock()
	defer l.publishing.Unlock()
	first := make(map[backend.VolumeID]Versions)
	for id := range of {
		if l.versionsOf(id) == nil {
			first[id] = Versions{Head: 1}
		}
	}
	if len(first) > 0 {
		// Changes that bypass the stacks may still be in flight. Publish versions without snapshots first, so that all
		// changes go to layer 0 until those are done.
		l.publish(first)
		drain()
	}
	l.publish(of)
	// An operation that holds a stack's lock now may have seen the old versions, so wait for it.
	for id := range of {
		for _, st := range l.stacks.usedBy(id) {
			awaitHolders(&st.mu)
		}
	}
}

func (l *layers) publish(of map[backend.VolumeID]Versions) {
	var fresh versions
	if old := l.versions.Load(); old != nil {
		fresh = *old
	}
	var copied [versionShards]bool
	for id, v := range of {
		i := id % versionShards
		if !copied[i] {
			shard := make(map[backend.VolumeID]*Versions, len(fresh[i])+1)
			maps.Copy(shard, fresh[i])
			fresh[i], copied[i] = shard, true
		}
		v.Snapshots, v.Links = slices.Clone(v.Snapshots), slices.Clone(v.Links)
		fresh[i][id] = &v
	}
	l.versions.Store(&fresh)
}

// awaitHolders waits until the current holders of a lock have released it.
func awaitHolders(l sync.Locker) {
	l.Lock()
	defer l.Unlock()
}

// FlushVolume makes all acknowledged changes of a volume durable, regardless of which epoch has it open.
func (s *Store) FlushVolume(id backend.VolumeID) error {
	for {
		done := make(waits.Done[backend.Op], 1)
		s.Submit(&backend.Op{Kind: backend.OpFlush, Volume: id, Epoch: s.volumes.get(id).fence.Newest(), Done: done})
		if err := (<-done).Err; !errors.Is(err, backend.ErrStaleEpoch) {
			return err
		}
	}
}
