package backend

import (
	"context"
	"fmt"
)

// ErrNoEncryption says that a backend does not implement Encryption.
var ErrNoEncryption = fmt.Errorf("%w: only a data directory and a cluster of curve-nbd have encrypted volumes", ErrNotSupported)

// VolumeKey is the key of AES-256-XTS for one volume and its snapshots.
type VolumeKey = [64]byte

// Encrypted reports whether the volume's chunks hold ciphertext. Its source may still be plain.
func (v VolumeInfo) Encrypted() bool { return v.WrappedKey != "" }

// Encryption is a Meta whose volumes can be encrypted. It stores each volume's key wrapped by a store key, which is not
// in the metadata. A clone of an encrypted snapshot is always encrypted, with a key of its own.
type Encryption interface {
	// CheckEncryption returns why no encrypted volume can be created now, or nil.
	CheckEncryption(ctx context.Context) error
	// CloneEncrypted is Pools.CloneIntoPool for a clone that is encrypted even if its source is not. With pool "", the
	// clone is in the pool of its source.
	CloneEncrypted(ctx context.Context, snapshot VolumeID, name, pool string, kept bool) (VolumeInfo, error)
	// VolumeKey returns the key of a volume or snapshot. ErrDenied if its store key is missing.
	VolumeKey(ctx context.Context, id VolumeID) (*VolumeKey, error)
}

// StoreKeys is a Meta whose store keys an administrator can manage. A store key wraps no volume's key before
// ConfirmExport has said that a copy of it is safe.
type StoreKeys interface {
	// ExportKeys returns all store keys, in the form of their file. With rotate, it first adds a new one.
	ExportKeys(ctx context.Context, rotate bool) ([]byte, error)
	// ConfirmExport makes the last of some exported keys wrap the keys of all volumes.
	ConfirmExport(ctx context.Context, exported []byte) (KeyStatus, error)
	// RequireEncryption sets whether new volumes are encrypted without being asked: in a pool, or everywhere for "".
	RequireEncryption(ctx context.Context, pool string, required bool) (KeyStatus, error)
	KeyStatus(ctx context.Context) (KeyStatus, error)
}

// KeyStatus describes the encryption of a store.
type KeyStatus struct {
	// Key is the fingerprint of the store key that wraps new keys, or "" before the first export.
	Key string `json:"key"`
	// Required says that all new volumes are encrypted. RequiredIn names the pools in which they are in any case.
	Required   bool     `json:"required"`
	RequiredIn []string `json:"required_in"`
	// Volumes counts the encrypted volumes, including those in the recycle bin.
	Volumes int `json:"volumes"`
	// Closed names the volumes whose store key is missing.
	Closed []string `json:"closed"`
}
