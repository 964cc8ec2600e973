package storekey

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// A wrapped volume key is the fingerprint of its store key, a colon, and then the nonce, the ciphertext and the tag of
// AES-256-GCM in base64. The additional data name the volume, so a wrapped key opens no other one.

// MaxWrapped bounds the length of a wrapped key.
const MaxWrapped = 256

// fingerprint names a key without revealing it.
func (k *key) fingerprint() string {
	sum := sha256.Sum256(slices.Concat([]byte(blockType), k[:]))
	return hex.EncodeToString(sum[:8])
}

func (r *Ring) find(fingerprint string) (*key, error) {
	for _, k := range r.all() {
		if k.fingerprint() == fingerprint {
			return &k, nil
		}
	}
	if r == nil {
		return nil, fmt.Errorf("%w: this program was given no store key", ErrMissing)
	}
	return nil, fmt.Errorf("%w: %s does not have the key %.16s: append the file of `curve-nbd key export` to it", ErrMissing, r.path, fingerprint)
}

// Check returns ErrMissing unless the ring has the key with a fingerprint.
func (r *Ring) Check(fingerprint string) error {
	_, err := r.find(fingerprint)
	return err
}

func volumeLabel(id backend.VolumeID) []byte { return fmt.Appendf(nil, "volume key %d", uint64(id)) }

// Wrap encrypts a volume's key with the store key that has a fingerprint.
func (r *Ring) Wrap(fingerprint string, id backend.VolumeID, volumeKey *backend.VolumeKey) (string, error) {
	k, err := r.find(fingerprint)
	if err != nil {
		return "", err
	}
	return fingerprint + ":" + base64.RawStdEncoding.EncodeToString(k.cipher().Seal(nil, nil, volumeKey[:], volumeLabel(id))), nil
}

// WrappedBy returns the fingerprint of the store key that a wrapped key needs.
func WrappedBy(wrapped string) string {
	fingerprint, _, _ := strings.Cut(wrapped, ":")
	return fingerprint
}

// Unwrap is the reverse of Wrap.
func (r *Ring) Unwrap(id backend.VolumeID, wrapped string) (*backend.VolumeKey, error) {
	fingerprint, text, _ := strings.Cut(wrapped, ":")
	k, err := r.find(fingerprint)
	if err != nil {
		return nil, err
	}
	sealed, _ := base64.RawStdEncoding.DecodeString(text) // what is not base64 does not open
	plain, err := k.cipher().Open(nil, nil, sealed, volumeLabel(id))
	if err != nil || len(plain) != len(backend.VolumeKey{}) {
		return nil, fmt.Errorf("%w: the volume's key is damaged in the metadata: restore them, or a backup of the volume", backend.ErrDenied)
	}
	return (*backend.VolumeKey)(plain), nil
}

// Rotate adds a new key to the file, and returns its fingerprint. It seals new secrets from then on.
func (r *Ring) Rotate() (string, error) {
	if r.Len() >= maxKeys {
		return "", fmt.Errorf("%w: %s has %d keys, which is the most", backend.ErrInvalid, r.path, r.Len())
	}
	var fresh key
	rand.Read(fresh[:])
	return fresh.fingerprint(), r.update([]key{fresh}, false)
}

// ExportFor is Export with the key of a fingerprint last, if the ring has that key.
func (r *Ring) ExportFor(fingerprint string) []byte {
	k, err := r.find(fingerprint)
	if err != nil {
		return r.Export()
	}
	return encode(append(without(r.all(), []key{*k}), *k))
}

// LastOf returns the fingerprint of the last key in an export.
func LastOf(exported []byte) (string, error) {
	keys, err := decode(exported)
	if err != nil || len(keys) == 0 {
		return "", fmt.Errorf("%w: it has no store key: use the file of `curve-nbd key export`", backend.ErrInvalid)
	}
	return keys[len(keys)-1].fingerprint(), nil
}
