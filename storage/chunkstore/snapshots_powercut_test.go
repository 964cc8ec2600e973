package chunkstore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit"
)

// newSnapshotCuts is newPowerCuts with snapshots. Its disk writes 4 KiB whole or not at all: file
// systems show a block that is new in a file after its data is there, so it is never torn.
func newSnapshotCuts(seed uint64, bug string) *powerCuts {
	p := newPowerCuts(seed, 4096, bug)
	p.model = newModel(512, 6) // a change may still cover a block in part
	p.snapshots = true
	p.model.versions = make(map[backend.VolumeID]chunkstore.Versions)
	return p
}

func (m *model) versionsNow() map[backend.VolumeID]chunkstore.Versions {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.versions)
}

func (m *model) setVersions(id backend.VolumeID, v chunkstore.Versions) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.versions[id] = v
}

// snapshotStep takes, removes or reads a snapshot, rolls back, or deletes or merges layers.
func (p *powerCuts) snapshotStep() error {
	volume := backend.VolumeID(1 + p.rng.IntN(2))
	n := p.rng.IntN(100)
	known := len(p.model.versions[volume].Snapshots)
	switch {
	case n < 25 && known < 4:
		return p.takeSnapshot(volume)
	case n < 45 && known > 0:
		return p.removeSnapshot(volume, p.rng.IntN(known))
	case n < 60 && (known > 0 || n < 48):
		return p.rollBack(volume, append([]uint32{0}, p.model.versions[volume].Snapshots...)[p.rng.IntN(known+1)])
	case n < 70:
		return p.dropUnreached(volume)
	case n < 80 && len(p.model.snapshots) > 0:
		c := p.model.snapshots[p.rng.IntN(len(p.model.snapshots))]
		return errors.Join(p.check(c), p.checkChanges(c))
	}
	p.note("merge")
	for _, c := range p.model.chunks {
		if err := p.store.Merge(context.Background(), c.volume, c.ref); err != nil {
			return err
		}
	}
	return nil
}

func (p *powerCuts) takeSnapshot(volume backend.VolumeID) error {
	v := p.model.versions[volume]
	version := max(v.Head, 1)
	p.note("snapshot %d of %v", version, volume)
	v.Head = version + 1
	// Until everything is durable, the metadata have the new version, but no snapshot.
	p.model.setVersions(volume, v)
	v.Snapshots = append(slices.Clone(v.Snapshots), version)
	if err := p.store.SetVersions(context.Background(), map[backend.VolumeID]chunkstore.Versions{volume: v}); err != nil {
		return err
	}
	if err := p.store.FlushVolume(volume); err != nil {
		return err
	}
	p.model.volumeDurable(volume)
	p.model.setVersions(volume, v)
	p.model.mu.Lock()
	defer p.model.mu.Unlock()
	for _, c := range p.model.chunks {
		if c.volume == volume {
			shown := c.clone()
			shown.volume = volume.At(version)
			p.model.snapshots = append(p.model.snapshots, shown)
		}
	}
	return nil
}

func (p *powerCuts) removeSnapshot(volume backend.VolumeID, i int) error {
	v := p.model.versions[volume]
	version := v.Snapshots[i]
	p.note("remove snapshot %d of %v", version, volume)
	v.Snapshots = slices.Delete(slices.Clone(v.Snapshots), i, i+1)
	p.model.mu.Lock()
	p.model.versions[volume] = v
	p.model.snapshots = slices.DeleteFunc(slices.Clone(p.model.snapshots), func(c *modelChunk) bool { return c.volume == volume.At(version) })
	p.model.mu.Unlock()
	return p.store.SetVersions(context.Background(), map[backend.VolumeID]chunkstore.Versions{volume: v})
}

// rollBack links a volume to a snapshot, or to nothing for 0.
func (p *powerCuts) rollBack(volume backend.VolumeID, to uint32) error {
	p.note("roll %v back to %d", volume, to)
	v := p.model.versions[volume]
	v.Head++
	v.Links = append(slices.Clone(v.Links), backend.Link{From: v.Head, To: to})
	p.model.mu.Lock()
	p.model.versions[volume] = v
	for _, c := range p.model.chunks {
		if c.volume != volume {
			continue
		}
		clear(c.now)
		for _, shown := range p.model.snapshots {
			if shown.volume == volume.At(to) && shown.ref == c.ref {
				copy(c.now, shown.now)
			}
		}
		for u := range c.may {
			c.may[u] = []uint64{p.model.hash(c.now[u*p.model.unit:][:p.model.unit])}
		}
	}
	p.model.mu.Unlock()
	return p.store.SetVersions(context.Background(), map[backend.VolumeID]chunkstore.Versions{volume: v})
}

func (p *powerCuts) dropUnreached(volume backend.VolumeID) error {
	v := p.model.versions[volume]
	if len(v.Links) == 0 {
		return nil
	}
	idle := v.IdleLinks()
	p.note("drop what %v does not reach, and the links %v", volume, idle)
	for _, c := range p.model.chunks {
		if c.volume != volume {
			continue
		}
		if err := p.store.DropUnreached(context.Background(), volume, []backend.ChunkRef{c.ref}); err != nil {
			return err
		}
	}
	v.Links = slices.DeleteFunc(slices.Clone(v.Links), func(l backend.Link) bool { return slices.Contains(idle, l) })
	p.model.setVersions(volume, v)
	return p.store.SetVersions(context.Background(), map[backend.VolumeID]chunkstore.Versions{volume: v})
}

// checkChanges demands that a chunk is as in a snapshot wherever the store says that it has not changed.
func (p *powerCuts) checkChanges(then *modelChunk) error {
	volume, since := then.volume.Split()
	now := p.model.chunks[slices.IndexFunc(p.model.chunks, func(c *modelChunk) bool { return c.ref == then.ref })]
	changes, err := p.store.Changes(context.Background(), volume, since, then.ref)
	if !p.store.MayHaveChanged(volume, since, []backend.ChunkRef{then.ref}) {
		changes = []backend.Extent{{Length: then.ref.Size, Hole: true}}
	}
	off := int64(0)
	for _, e := range changes {
		if e.Hole && !bytes.Equal(now.now[off:][:e.Length], then.now[off:][:e.Length]) {
			return fmt.Errorf("%v has changed at %d since %v, and the store denies that", then.ref.ID, off, then.volume)
		}
		off += e.Length
	}
	return err
}

// TestSnapshotsSurviveEveryPowerCut is TestFlushedBlocksSurviveEveryPowerCut with snapshots: each
// shows for ever what the volume was when it was taken.
func TestSnapshotsSurviveEveryPowerCut(t *testing.T) {
	total := 0
	for seed := range *schedules {
		p := newSnapshotCuts(seed, "")
		if err := p.run(testkit.Steps(80)); err != nil {
			t.Fatal(fmt.Errorf("seed %d: %w", seed, err))
		}
		total += p.cuts
	}
	t.Logf("%d power cuts in first lives", total)
}
