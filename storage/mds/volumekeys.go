package mds

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

var (
	_ backend.Encryption = (*MDS)(nil)

	errNotExported = fmt.Errorf("%w: an encrypted volume is lost with the store key: first run `curve-nbd key export FILE`, and keep that file in a safe place",
		backend.ErrInvalid)
	errNoStoreKey = fmt.Errorf("%w: this store has no store key, and so no encrypted volumes: use a data directory or a cluster", backend.ErrNotSupported)
)

// CheckEncryption implements backend.Encryption.
func (m *MDS) CheckEncryption(ctx context.Context) error {
	settings, err := store.Read(ctx, m.db, store.GetEncryption)
	return cmp.Or(err, m.checkWrapping(settings))
}

// checkWrapping returns why the key of a new volume cannot be wrapped, or nil.
func (m *MDS) checkWrapping(settings store.Encryption) error {
	switch {
	case m.secrets.Keys == nil:
		return errNoStoreKey
	case settings.Key == "":
		return errNotExported
	}
	if err := m.secrets.Keys.Check(settings.Key); err != nil {
		return fmt.Errorf("%w; if that is lost too, `curve-nbd key rotate FILE` makes a key for new volumes", err)
	}
	return nil
}

// giveKey gives a new volume a key, if that is wanted or its pool requires it.
func (m *MDS) giveKey(tx store.Txn, v *store.Volume, wanted bool) error {
	settings, err := store.GetEncryption(tx)
	if err != nil || !wanted && !settings.IsRequiredIn(v.Pool) {
		return err
	}
	if err := m.checkWrapping(settings); err != nil {
		return err
	}
	key := new(backend.VolumeKey)
	rand.Read(key[:])
	wrapped, err := m.secrets.Keys.Wrap(settings.Key, v.ID, key)
	return cmp.Or(err, store.SetWrappedKey(tx, v, wrapped))
}

// CloneEncrypted implements backend.Encryption.
func (m *MDS) CloneEncrypted(ctx context.Context, snapshot backend.VolumeID, name, pool string, kept bool) (backend.VolumeInfo, error) {
	return m.cloneSnapshot(ctx, snapshot, backend.VolumeSpec{Name: name, Pool: pool, Encrypt: true}, kept)
}

// VolumeKey implements backend.Encryption.
func (m *MDS) VolumeKey(ctx context.Context, id backend.VolumeID) (*backend.VolumeKey, error) {
	id, _ = id.Split()
	v, err := store.Read(ctx, m.db, func(tx store.Txn) (*store.Volume, error) { return store.GetVolume(tx, id) })
	if err != nil {
		return nil, err
	}
	if v.WrappedKey == "" {
		return nil, fmt.Errorf("%w: volume %q is not encrypted", backend.ErrInvalid, v.Name)
	}
	return m.secrets.Keys.Unwrap(id, v.WrappedKey)
}

// checkKey refuses an open that would fail for want of a key, before it can take the volume from an owner that has the key.
func (m *MDS) checkKey(v *store.Volume) (err error) {
	if v.WrappedKey != "" {
		_, err = m.secrets.Keys.Unwrap(v.ID, v.WrappedKey)
	}
	return err
}

// checkPoolAccepts refuses to move a plain volume into a pool that requires encryption.
func checkPoolAccepts(tx store.Txn, v *store.Volume, pool string) error {
	settings, err := store.GetEncryption(tx)
	settings.Required = false // that concerns only new volumes
	if err == nil && v.WrappedKey == "" && v.Pool != pool && settings.IsRequiredIn(pool) {
		return fmt.Errorf("%w: pool %q takes only encrypted volumes: clone a snapshot into it, and flatten the clone", backend.ErrInvalid, backend.PoolName(pool))
	}
	return err
}
