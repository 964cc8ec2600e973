package mds

import (
	"cmp"
	"context"
	"fmt"
	"math"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// CreateVolume implements backend.Meta.
func (m *MDS) CreateVolume(ctx context.Context, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	name, err := store.CleanName(spec.Name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	geometry := spec.Geometry.WithDefaults()
	for _, err := range []error{geometry.Validate(), store.CheckSize(spec.Size, geometry), store.CheckQoS(spec.QoS)} {
		if err != nil {
			return backend.VolumeInfo{}, fmt.Errorf("create volume %q: %w", name, err)
		}
	}
	if err := m.AwaitWitnesses(ctx); err != nil { // the witnesses may show that ids must be skipped
		return backend.VolumeInfo{}, err
	}
	return m.create(ctx, "volume", name, func(_ store.Txn, v *store.Volume) (bool, error) {
		v.Size, v.Geometry, v.QoS, v.Pool = spec.Size, geometry, spec.QoS, backend.PoolKey(spec.Pool)
		return spec.Encrypt, nil
	})
}

// describer fills in the record of a new volume, and says whether it needs a key even in a pool that does not require one.
type describer func(store.Txn, *store.Volume) (encrypt bool, err error)

// create adds a volume or a clone under a clean name.
func (m *MDS) create(ctx context.Context, kind, name string, describe describer) (backend.VolumeInfo, error) {
	info, err := m.updateVolumeOnce(ctx, store.CreateRequest, func(tx store.Txn) (*store.Volume, error) {
		return m.addVolume(tx, name, describe)
	})
	if err != nil {
		return info, fmt.Errorf("create %s %q: %w", kind, name, err)
	}
	return info, nil
}

func (m *MDS) addVolume(tx store.Txn, name string, describe describer) (*store.Volume, error) {
	id, err := store.VolumeIDs.Take(tx, 1)
	if err != nil {
		return nil, err
	}
	v := &store.Volume{ID: backend.VolumeID(id), State: backend.VolumeActive, CreatedAt: m.now().UnixNano()}
	encrypt, err := describe(tx, v)
	if err != nil {
		return nil, err
	}
	if err := joinTenant(tx, v, name); err != nil {
		return nil, err
	}
	v.Name = name
	if err := cmp.Or(m.giveKey(tx, v, encrypt), m.CheckRoom(v.Pool, 0)); err != nil {
		return nil, err
	}
	if err := link(tx, name, v.ID); err != nil {
		return nil, err
	}
	return v, store.PutVolume(tx, v)
}

// updateVolumeOnce is updateOnce for a change of one volume. It returns the description of that volume.
func (m *MDS) updateVolumeOnce(ctx context.Context, kind store.RequestKind, change func(store.Txn) (*store.Volume, error)) (backend.VolumeInfo, error) {
	var v *store.Volume
	err := m.updateOnce(ctx, kind, func(tx store.Txn) (done store.Request, err error) {
		if v, err = change(tx); err == nil {
			done.Volume = v.ID
		}
		return done, err
	}, func(tx store.Txn, done store.Request) (err error) {
		v, err = store.GetVolume(tx, done.Volume)
		return err
	})
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	return v.Info(), nil
}

// Volume implements backend.Meta.
func (m *MDS) Volume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	if m.namesSnapshot(name) {
		return m.Snapshot(ctx, name)
	}
	name, err := store.CleanName(name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	v, err := store.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return findVolume(tx, name) })
	if err != nil {
		return backend.VolumeInfo{}, fmt.Errorf("volume %q: %w", name, err)
	}
	return m.describe(v), nil
}

// Volumes implements backend.Meta. It returns ErrNotFound if the directory does not exist; the root always does.
func (m *MDS) Volumes(ctx context.Context, dir string) ([]backend.VolumeInfo, error) {
	return m.volumesFrom(ctx, dir, "", math.MaxInt)
}

// volumesFrom is Volumes from a name on. It returns at most enough volumes.
func (m *MDS) volumesFrom(ctx context.Context, dir, from string, enough int) ([]backend.VolumeInfo, error) {
	dir, err := store.CleanDir(dir)
	if err != nil {
		return nil, err
	}
	var volumes []*store.Volume
	err = m.db.View(ctx, func(tx store.Txn) error {
		return scanVolumes(tx, dir, from, func(id backend.VolumeID) (bool, error) {
			v, err := store.GetVolume(tx, id)
			volumes = append(volumes, v)
			return len(volumes) < enough, err
		})
	})
	if err != nil {
		return nil, fmt.Errorf("list volumes under %q: %w", dir, err)
	}
	return each.Map(volumes, m.describe), nil
}

// changeVolume changes an active volume. change says whether there is anything to store.
func (m *MDS) changeVolume(ctx context.Context, name string, change func(store.Txn, *store.Volume) (bool, error)) (backend.VolumeInfo, error) {
	var v *store.Volume
	err := m.db.Update(ctx, func(tx store.Txn) (err error) {
		if v, err = findVolume(tx, name); err != nil {
			return err
		}
		if changed, err := change(tx, v); err != nil || !changed {
			return err
		}
		return store.PutVolume(tx, v)
	})
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	return v.Info(), nil
}

// ResizeVolume implements backend.Meta. The present size is no error.
func (m *MDS) ResizeVolume(ctx context.Context, name string, size int64) (backend.VolumeInfo, error) {
	name, err := store.CleanName(name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	info, err := m.changeVolume(ctx, name, func(tx store.Txn, v *store.Volume) (bool, error) {
		if err := store.CheckSize(size, v.Geometry); err != nil {
			return false, err
		}
		if size < v.Size {
			return false, fmt.Errorf("%w: from %d to %d bytes would lose data: a volume only grows", backend.ErrInvalid, v.Size, size)
		}
		if v.Mirror.Secondary {
			return false, pairing.ErrSecondary
		}
		changed := size != v.Size
		return changed, grow(tx, v, size)
	})
	if err != nil {
		return info, fmt.Errorf("resize volume %q: %w", name, err)
	}
	return info, nil
}

// grow sets the size of an active volume, if the quota of its tenant allows it. The caller stores v.
func grow(tx store.Txn, v *store.Volume, size int64) error {
	added := backend.Amounts{Bytes: size - v.Size}
	v.Size = size
	return checkQuota(tx, v.Name, added)
}

// SetQoS implements backend.Meta. A tenant's volume gets the tenant's limits in place of those that are 0.
func (m *MDS) SetQoS(ctx context.Context, name string, qos backend.QoS) (backend.VolumeInfo, error) {
	name, err := store.CleanName(name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	var info backend.VolumeInfo
	if err = store.CheckQoS(qos); err == nil {
		info, err = m.changeVolume(ctx, name, func(tx store.Txn, v *store.Volume) (bool, error) {
			tenant, err := getTenant(tx, backend.TopDirectory(name))
			before := v.QoS
			v.QoS = inheritQoS(qos, backend.QoS{}, tenant.QoS)
			return v.QoS != before, err
		})
	}
	if err != nil {
		return info, fmt.Errorf("limit volume %q: %w", name, err)
	}
	return info, nil
}

// RenameVolume implements backend.Meta.
func (m *MDS) RenameVolume(ctx context.Context, id backend.VolumeID, newName string) (backend.VolumeInfo, error) {
	name, err := store.CleanName(newName)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	var v *store.Volume
	err = m.db.Update(ctx, func(tx store.Txn) error {
		if v, err = store.GetVolume(tx, id); err != nil {
			return err
		}
		if v.State != backend.VolumeActive {
			return fmt.Errorf("%w: it is in the recycle bin: recover it under the new name", backend.ErrNotFound)
		}
		if v.Name == name {
			return nil
		}
		if err := cmp.Or(joinTenant(tx, v, name), m.endLease(tx, v)); err != nil {
			return err
		}
		// In this order, "a" can become "a/b", and "a/b" become "a".
		if err := unlink(tx, v.Name); err != nil {
			return err
		}
		v.Name = name
		if err := link(tx, name, id); err != nil {
			return err
		}
		return cmp.Or(store.PutVolume(tx, v), editMirror(tx, v, nil))
	})
	if err != nil {
		return backend.VolumeInfo{}, fmt.Errorf("rename %s to %q: %w", id, name, err)
	}
	return v.Info(), nil
}
