package repository

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
)

const (
	format        = 1
	configName    = "curve-backup.json"
	maxConfigSize = 4096
	// KeySize is the length of a key, in bytes. A key must be random, since it is not stretched like a password.
	KeySize = 32
)

// Repository is the backups in one store. Methods may be called concurrently.
type Repository struct {
	store objects.Store
	key   []byte // empty without encryption
	// hasConfig is false if the config object is lost.
	hasConfig bool
	// checkpointBytes is the amount of work between two checkpoints, which are made only at the ends of regions.
	checkpointBytes int64
	// spanBytes bounds the spans that are being read, of all regions together.
	spanBytes *semaphore.Weighted
	report    func(Use)
}

// config depends only on the key, so gateways that create it at the same time write the same bytes.
type config struct {
	Format   int    `json:"format"`
	Cipher   string `json:"cipher,omitempty"`
	KeyCheck []byte `json:"key_check,omitempty"`
}

// Open checks that the store has a repository with this key. If it has none, Open makes one if create is set, and
// otherwise returns ErrNotFound. A wrong key is ErrDenied.
func Open(ctx context.Context, store objects.Store, key []byte, create bool) (*Repository, error) {
	if len(key) != 0 && len(key) != KeySize {
		return nil, fmt.Errorf("%w: a key of %d bytes: it needs %d", backend.ErrInvalid, len(key), KeySize)
	}
	r := &Repository{store: store, key: key, checkpointBytes: regionSize, spanBytes: semaphore.NewWeighted(spansAtOnce * spanSize), report: func(Use) {}}
	found, err := store.Get(ctx, configName, 0, maxConfigSize)
	r.hasConfig = err == nil || create
	switch {
	case errors.Is(err, backend.ErrNotFound):
		err = r.withoutConfig(ctx, create)
	case err == nil:
		if err = r.checkConfig(found); err != nil {
			err = ConfigError{err}
		}
	}
	if err != nil {
		return nil, err
	}
	return r, nil
}

// ConfigError means that the key is wrong, or the config object is.
type ConfigError struct{ error }

func (e ConfigError) Unwrap() error { return e.error }

// Close closes the store.
func (r *Repository) Close() { r.store.Close() }

func (r *Repository) config() []byte {
	c := config{Format: format}
	if len(r.key) > 0 {
		c.Cipher, c.KeyCheck = "AES-256-GCM", r.derive("key check")
	}
	data, _ := json.Marshal(c) // cannot fail
	return append(data, '\n')
}

func (r *Repository) checkConfig(data []byte) error {
	var c config
	switch err := json.Unmarshal(data, &c); {
	case bytes.Equal(data, r.config()):
		return nil
	case err != nil:
	case c.Format > format:
		return fmt.Errorf("%w: %s has format %d: use a newer curve-nbd", backend.ErrNotSupported, configName, c.Format)
	case c.KeyCheck != nil && len(r.key) == 0:
		return fmt.Errorf("%w: these backups are encrypted: give --key-file", backend.ErrDenied)
	case c.KeyCheck == nil && c.Cipher == "" && len(r.key) > 0:
		return fmt.Errorf("%w: these backups are not encrypted: leave --key-file out, or use another place", backend.ErrDenied)
	case c.KeyCheck != nil && !bytes.Equal(c.KeyCheck, r.derive("key check")):
		return fmt.Errorf("%w: wrong key: %s names another one", backend.ErrDenied, configName)
	}
	return fmt.Errorf("%w; delete it, the backups do not need it", damaged(configName))
}

// withoutConfig handles a store without a config object. It checks the key against the manifests instead, so that one
// lost object does not lose all backups.
func (r *Repository) withoutConfig(ctx context.Context, create bool) error {
	refs, err := r.List(ctx)
	if err != nil {
		return err
	}
	m, err := r.newestIntact(ctx, refs)
	switch {
	case err != nil:
		return err
	case m == nil && len(refs) > 0:
		return ConfigError{fmt.Errorf("%w: %s is missing, and no backup can be read: is --key-file right?", backend.ErrDenied, configName)}
	case create:
		return r.store.Put(ctx, configName, r.config())
	case m == nil:
		return ErrEmpty
	}
	return nil
}

// ErrEmpty is the backend.ErrNotFound of a backup place that has no repository yet.
var ErrEmpty = fmt.Errorf("%w: there are no backups in this place: it has no %s", backend.ErrNotFound, configName)

func damaged(object string) error {
	return fmt.Errorf("%w: %s is damaged", backend.ErrChecksum, object)
}

// isLost says whether an object is damaged or missing, rather than out of reach.
func isLost(err error) bool {
	return errors.Is(err, backend.ErrChecksum) || errors.Is(err, backend.ErrNotFound)
}

// twice repeats a read that finds an object damaged or missing, because the fault may be in the network and not in the
// store.
func twice[T any](read func() (T, error)) (T, error) {
	found, err := read()
	if isLost(err) {
		return read()
	}
	return found, err
}
