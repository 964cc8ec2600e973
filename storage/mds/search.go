package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

type volumeSet = map[backend.VolumeID]struct{}

// SearchVolumes implements backend.Searcher.
func (m *MDS) SearchVolumes(ctx context.Context, dir string, prefixes []string) ([]backend.VolumeInfo, error) {
	volumes, err := store.Read(ctx, m.db, func(tx store.Txn) ([]*store.Volume, error) {
		ids := volumeSet{}
		for _, prefix := range prefixes {
			names, err := namesBeginning(tx, prefix)
			if err != nil && !errors.Is(err, backend.ErrNotFound) {
				return nil, err
			}
			for _, id := range names {
				ids[id] = struct{}{}
			}
		}
		return volumesAmong(tx, ids)
	})
	if err != nil {
		return nil, fmt.Errorf("search volumes under %q: %w", dir, err)
	}
	slices.SortFunc(volumes, func(a, b *store.Volume) int { return strings.Compare(a.Name, b.Name) })
	return each.Map(volumes, m.describe), nil
}

func namesBeginning(tx store.Txn, prefix string) (map[string]backend.VolumeID, error) {
	dir, start := path.Split(prefix)
	if dir == "" {
		return store.NamesBeginning(tx, store.RootDirectory, start)
	}
	_, e, err := walk(tx, strings.TrimSuffix(dir, "/"))
	if err != nil || e.Kind != store.DirectoryEntry {
		return nil, err
	}
	return store.NamesBeginning(tx, e.ID, start)
}

// SearchRecycled implements backend.Searcher.
func (m *MDS) SearchRecycled(ctx context.Context, idOrName string) ([]backend.VolumeInfo, error) {
	var volumes []*store.Volume
	ids, err := m.db.bin.named(ctx, m.db, idOrName)
	if err == nil {
		if id, notNumber := strconv.ParseUint(idOrName, 10, 64); notNumber == nil {
			ids[backend.VolumeID(id)] = struct{}{}
		}
		volumes, err = store.Read(ctx, m.db, func(tx store.Txn) ([]*store.Volume, error) { return recycledAmong(tx, ids) })
	}
	if err != nil {
		return nil, fmt.Errorf("search the recycle bin: %w", err)
	}
	slices.SortFunc(volumes, func(a, b *store.Volume) int {
		return cmp.Or(cmp.Compare(a.RecycledAt, b.RecycledAt), cmp.Compare(a.ID, b.ID))
	})
	return each.Map(volumes, m.describe), nil
}

// recycledAmong returns those of the volumes that are in the recycle bin. For nil, it returns the whole bin.
func recycledAmong(tx store.Txn, ids volumeSet) ([]*store.Volume, error) {
	if ids == nil {
		return store.Recycled(tx)
	}
	volumes, err := volumesAmong(tx, ids)
	return slices.DeleteFunc(volumes, func(v *store.Volume) bool { return v.State == backend.VolumeActive }), err
}

// binIndex finds volumes of the recycle bin by name. The store has them only by the time of their removal.
type binIndex struct {
	changed worklist // the volumes about which the maps may be wrong

	// mu guards the maps. It is held while they are brought up to date, so that nobody reads them stale.
	mu    sync.Mutex
	names map[backend.VolumeID]string
	ids   map[string]volumeSet
}

// named returns the volumes that were removed under a name. It reads those that have changed since the last call.
func (x *binIndex) named(ctx context.Context, db store.Store, name string) (volumeSet, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	changed := x.changed.swap(volumeSet{})
	volumes, err := store.Read(ctx, db, func(tx store.Txn) ([]*store.Volume, error) { return recycledAmong(tx, changed) })
	if err != nil {
		x.changed.swap(nil)
		return nil, err
	}
	if changed == nil {
		x.names, x.ids = map[backend.VolumeID]string{}, map[string]volumeSet{}
	}
	for id := range changed {
		x.forget(id)
	}
	for _, v := range volumes {
		if x.ids[v.Name] == nil {
			x.ids[v.Name] = volumeSet{}
		}
		x.names[v.ID], x.ids[v.Name][v.ID] = v.Name, struct{}{}
	}
	found := volumeSet{}
	maps.Copy(found, x.ids[name])
	return found, nil
}

func (x *binIndex) forget(id backend.VolumeID) {
	name := x.names[id]
	delete(x.names, id)
	delete(x.ids[name], id)
	if len(x.ids[name]) == 0 {
		delete(x.ids, name)
	}
}
