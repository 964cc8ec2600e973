package mds

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// worklist has the volumes that some work must look at. The zero value stands for all volumes.
type worklist struct {
	reviewing waits.Mutex // held by review, so that each caller sees all volumes of the list

	mu  sync.Mutex                    // guards ids
	ids map[backend.VolumeID]struct{} // nil for all
}

// maxWorklist bounds the memory of a list that nobody reviews. A longer one stands for all volumes again.
const maxWorklist = 1 << 16

func (w *worklist) add(ids ...backend.VolumeID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ids == nil || len(w.ids)+len(ids) > maxWorklist {
		w.ids = nil
		return
	}
	for _, id := range ids {
		w.ids[id] = struct{}{}
	}
}

func (w *worklist) swap(ids map[backend.VolumeID]struct{}) (old map[backend.VolumeID]struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	old, w.ids = w.ids, ids
	return old
}

// review calls visit for the volumes of the list that exist, by id, and keeps those for which it returns true.
// After an error, the list has lost nothing.
func (w *worklist) review(ctx context.Context, db store.Store, visit func(store.Txn, *store.Volume) (keep bool, err error)) error {
	w.reviewing.Lock()
	defer w.reviewing.Unlock()
	ids := w.swap(map[backend.VolumeID]struct{}{})
	err := db.View(ctx, func(tx store.Txn) error {
		volumes, err := volumesAmong(tx, ids)
		if err != nil {
			return err
		}
		slices.SortFunc(volumes, func(a, b *store.Volume) int { return cmp.Compare(a.ID, b.ID) })
		for _, v := range volumes {
			if keep, err := visit(tx, v); err != nil {
				return err
			} else if keep {
				w.add(v.ID)
			}
		}
		return nil
	})
	if err != nil && ids == nil {
		w.swap(nil)
	} else if err != nil {
		w.add(slices.Collect(maps.Keys(ids))...)
	}
	return err
}

// volumesAmong returns those of the volumes that exist, including recycled ones. For nil, it returns all volumes.
func volumesAmong(tx store.Txn, ids map[backend.VolumeID]struct{}) (volumes []*store.Volume, err error) {
	if ids == nil {
		active, err := volumesUnder(tx, store.RootDirectory)
		recycled, binErr := store.Recycled(tx)
		return append(active, recycled...), errors.Join(err, binErr)
	}
	for id := range ids {
		if v, err := store.GetVolume(tx, id); err == nil {
			volumes = append(volumes, v)
		} else if !errors.Is(err, backend.ErrNotFound) {
			return nil, err
		}
	}
	return volumes, nil
}
