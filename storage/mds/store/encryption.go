package store

import (
	"cmp"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

const encryptionFormat = 1

// Encryption has the settings for encrypted volumes.
type Encryption struct {
	// Key is the fingerprint of the store key that wraps the keys of volumes. Somebody has exported that key.
	Key string `json:"key,omitempty"`
	// Required and RequiredIn are those of backend.KeyStatus.
	Required   bool     `json:"required,omitempty"`
	RequiredIn []string `json:"required_in,omitempty"`
}

// IsRequiredIn reports whether the new volumes of a pool must be encrypted.
func (e Encryption) IsRequiredIn(pool string) bool {
	return e.Required || slices.Contains(e.RequiredIn, backend.PoolName(pool))
}

// GetEncryption returns the zero value before the first export.
func GetEncryption(tx Txn) (Encryption, error) {
	return getJSON[Encryption](tx, keyEncryption, encryptionFormat, "settings of encryption")
}

// PutEncryption stores the settings. An MDS of 0.5.0 would ignore a requirement, so that keeps it from leading.
func PutEncryption(tx Txn, e Encryption) (err error) {
	if e.Required || len(e.RequiredIn) > 0 {
		err = claimForSecrets(tx)
	}
	return cmp.Or(err, putJSON(tx, []byte(keyEncryption), encryptionFormat, e))
}

// SetWrappedKey makes v an encrypted volume, and keeps an MDS of 0.5.0 from leading. The caller stores v.
func SetWrappedKey(tx Txn, v *Volume, wrapped string) error {
	v.WrappedKey = wrapped
	return claimForSecrets(tx)
}

// ScanEncrypted calls fn for the encrypted volumes in the order of their ids, while it returns true. It skips the volumes
// before the id from.
func ScanEncrypted(tx Txn, from backend.VolumeID, fn func(*Volume) (more bool)) error {
	return tx.Scan([]byte{keyVolume}, volumeKey(from), func(_, value []byte) (bool, error) {
		if len(value) == 0 || value[0] != encryptedVersion {
			return true, nil
		}
		v, err := decodeVolume(value)
		return err == nil && fn(v), err
	})
}

// KeyStatus describes the encrypted volumes, for somebody who has the given keys. A purged volume needs no key, unless
// clones read it.
func KeyStatus(tx Txn, keys *storekey.Ring) (backend.KeyStatus, error) {
	settings, err := GetEncryption(tx)
	status := backend.KeyStatus{Key: settings.Key, Required: settings.Required, RequiredIn: append([]string{}, settings.RequiredIn...), Closed: []string{}}
	err = cmp.Or(err, ScanEncrypted(tx, 0, func(v *Volume) bool {
		if v.State == VolumePurging && v.Clones == 0 {
			return true
		}
		status.Volumes++
		if _, err := keys.Unwrap(v.ID, v.WrappedKey); err != nil {
			status.Closed = append(status.Closed, v.Name)
		}
		return true
	}))
	return status, err
}
