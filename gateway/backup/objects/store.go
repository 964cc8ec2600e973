// Package objects keeps named objects in a directory or in an S3 bucket. It uses four plain verbs, which every server
// that imitates S3 gets right. Object lock and old versions are used where a bucket has them.
//
// Errors wrap those of package backend. ErrUnreachable may be temporary; all others need somebody to act. No error has
// a secret in it.
package objects

import (
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// MaxListing bounds the objects of one List: 64 TiB in objects of 16 MiB.
const MaxListing = 4 << 20

// Store has objects, whose names are paths. Methods may be called concurrently.
type Store interface {
	// Put stores an object durably. Nobody sees a part of it under its name. A crash may leave an object whose name has
	// TemporaryMark and a suffix appended.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns length bytes from off on, or fewer if the object ends. A missing object is ErrNotFound.
	Get(ctx context.Context, name string, off, length int64) ([]byte, error)
	// List returns the sizes of all objects below dir, by their names within it.
	List(ctx context.Context, dir string) (map[string]int64, error)
	// Delete removes an object, if it exists.
	Delete(ctx context.Context, name string) error
	// Close drops idle connections.
	Close()
}

// TemporaryMark is in the names of objects that are being written.
const TemporaryMark = "~"

// Open checks a location and returns its store, or ErrInvalid. It does no IO.
func Open(l Location) (Store, error) {
	if l.IsDir() {
		return interruptible{directory(l.URL)}, nil
	}
	return openS3(l, defaultTimeouts)
}

var errTooMany = fmt.Errorf("%w: more than %d objects in one listing", backend.ErrNotSupported, MaxListing)
