package mds

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

var _ backend.StoreKeys = (*MDS)(nil)

// rewrapBatch is how many volumes one transaction rewraps.
const rewrapBatch = 256

// ExportKeys implements backend.StoreKeys.
func (m *MDS) ExportKeys(ctx context.Context, rotate bool) ([]byte, error) {
	keys := m.secrets.Keys
	if keys == nil {
		return nil, errNoStoreKey
	}
	sealing, err := store.Read(ctx, m.db, store.GetSealing)
	if err == nil && !sealing.Begun {
		err = fmt.Errorf("%w: a server still runs 0.5.0, or has not reported since its upgrade: `curve-nbd cluster status` names it", backend.ErrBusy)
	}
	status, statusErr := m.KeyStatus(ctx)
	if err = cmp.Or(err, statusErr); err != nil {
		return nil, err
	}
	if len(status.Closed) > 0 && !rotate { // the user would take such an export for one that opens all volumes
		return nil, fmt.Errorf("%w: the store key of %s is missing: append the last export to %s; if that is lost too, `curve-nbd key rotate FILE` makes a key for new volumes", backend.ErrBusy, someOf(status.Closed), keys.Path())
	}
	if rotate {
		status.Key, err = keys.Rotate()
	} else if keys.Len() == 0 {
		err = keys.Ensure()
	} else {
		_ = keys.Refresh() // the keys can be exported although their file cannot be completed
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %v", backend.ErrInvalid, err)
	}
	if m.secrets.Share != nil {
		// An MDS that is down gets the keys when it starts.
		if err := m.secrets.Share(ctx); err != nil && !errors.Is(err, backend.ErrUnreachable) {
			return nil, err
		}
	}
	return keys.ExportFor(status.Key), nil
}

// ConfirmExport implements backend.StoreKeys. It may be repeated, and then finishes what was interrupted.
func (m *MDS) ConfirmExport(ctx context.Context, exported []byte) (backend.KeyStatus, error) {
	key, err := storekey.LastOf(exported)
	if err = cmp.Or(err, m.secrets.Keys.Check(key)); err != nil {
		return backend.KeyStatus{}, err
	}
	rotated := false
	err = m.changeEncryption(ctx, func(settings *store.Encryption) error {
		rotated, settings.Key = settings.Key != key, key
		return nil
	})
	for next := backend.VolumeID(1); err == nil && next != 0; {
		from := next
		err = m.db.Update(ctx, func(tx store.Txn) (err error) {
			next, err = m.rewrapSome(tx, from)
			return err
		})
	}
	if err == nil && rotated {
		err = m.resealSecrets(ctx)
	}
	if err != nil {
		return backend.KeyStatus{}, err
	}
	return m.KeyStatus(ctx)
}

// rewrapSome wraps the keys of some volumes with the present store key. It returns the id at which to go on, or 0.
func (m *MDS) rewrapSome(tx store.Txn, from backend.VolumeID) (next backend.VolumeID, _ error) {
	settings, err := store.GetEncryption(tx)
	var batch []*store.Volume
	err = cmp.Or(err, store.ScanEncrypted(tx, from, func(v *store.Volume) bool {
		if len(batch) == rewrapBatch {
			next = v.ID
		} else if storekey.WrappedBy(v.WrappedKey) != settings.Key {
			batch = append(batch, v)
		}
		return next == 0
	}))
	if err != nil {
		return 0, err
	}
	for _, v := range batch {
		key, err := m.secrets.Keys.Unwrap(v.ID, v.WrappedKey)
		if err != nil {
			continue // KeyStatus names it
		}
		if v.WrappedKey, err = m.secrets.Keys.Wrap(settings.Key, v.ID, key); err != nil {
			return 0, err
		}
		if err := store.PutVolume(tx, v); err != nil {
			return 0, err
		}
	}
	return next, nil
}

// resealSecrets seals the secrets in records anew, and then has every holder of the metadata overwrite the old values.
func (m *MDS) resealSecrets(ctx context.Context) error {
	var names []string
	err := m.db.View(ctx, func(tx store.Txn) error {
		return store.ScanSecrets(tx, func(r backend.Record) {
			if _, sealed := storekey.Count(r); sealed > 0 {
				names = append(names, r.Key)
			}
		})
	})
	for i := 0; i < len(names) && err == nil; i++ {
		err = m.db.Update(ctx, func(tx store.Txn) error {
			old, err := store.GetRecord(tx, names[i])
			if err != nil || old.Version == 0 {
				return err
			}
			next := old
			if next.Data, err = m.secrets.Keys.Seal(m.secrets.Keys.Unseal(old)); err != nil {
				return err
			}
			return store.ResealRecord(tx, old, next)
		})
	}
	if err != nil {
		return err
	}
	return m.db.Update(ctx, func(tx store.Txn) error { return store.PutSealing(tx, store.Sealing{Begun: true, Wipe: rand.Text()}) })
}

// RequireEncryption implements backend.StoreKeys.
func (m *MDS) RequireEncryption(ctx context.Context, pool string, required bool) (backend.KeyStatus, error) {
	if pool != "" && required {
		pools, err := store.Read(ctx, m.db, store.Pools)
		if err == nil && pool != backend.DefaultPool && !slices.ContainsFunc(pools, func(p backend.Pool) bool { return p.Name == pool }) {
			err = fmt.Errorf("%w: no pool %.40q: see `curve-nbd pool list`", backend.ErrNotFound, pool)
		}
		if err != nil {
			return backend.KeyStatus{}, err
		}
	}
	err := m.changeEncryption(ctx, func(settings *store.Encryption) error {
		settings.RequiredIn = slices.DeleteFunc(settings.RequiredIn, func(other string) bool { return other == pool })
		if pool == "" {
			settings.Required = required
		} else if required {
			settings.RequiredIn = append(settings.RequiredIn, pool)
		}
		if !required {
			return nil
		}
		return m.checkWrapping(*settings)
	})
	if err != nil {
		return backend.KeyStatus{}, err
	}
	return m.KeyStatus(ctx)
}

func (m *MDS) changeEncryption(ctx context.Context, change func(*store.Encryption) error) error {
	return m.db.Update(ctx, func(tx store.Txn) error {
		settings, err := store.GetEncryption(tx)
		if err == nil {
			err = change(&settings)
		}
		if err != nil {
			return err
		}
		return store.PutEncryption(tx, settings)
	})
}

// KeyStatus implements backend.StoreKeys.
func (m *MDS) KeyStatus(ctx context.Context) (backend.KeyStatus, error) {
	return store.Read(ctx, m.db, func(tx store.Txn) (backend.KeyStatus, error) { return store.KeyStatus(tx, m.secrets.Keys) })
}
