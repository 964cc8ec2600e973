package objects

import (
	"context"
	"time"
)

// Retention says why deleting objects frees no space in a store.
type Retention string

// A store that frees space at once has the Retention "".
const (
	// Versioned means that a deleted object stays as an old version.
	Versioned Retention = "versioned"
	// Locked means that the bucket also has object lock, so that versions may be impossible to delete for a time.
	Locked Retention = "locked"
)

const retentionTime = 5 * time.Second

// RetentionOf asks a bucket for its settings. If they cannot be read, it goes by the answers to earlier deletes.
func RetentionOf(ctx context.Context, s Store) Retention {
	b := bucketOf(s)
	if b == nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, retentionTime)
	defer cancel()
	if !b.hidesOnly.Load() {
		if v, err := b.client().GetBucketVersioning(ctx, b.name); err != nil || !v.Enabled() && !v.Suspended() { // older versions stay
			return ""
		}
	}
	if lock, _, _, _, err := b.client().GetObjectLockConfig(ctx, b.name); err == nil && lock == "Enabled" {
		return Locked
	}
	return Versioned
}

// bucketOf returns nil for a store that is not in S3.
func bucketOf(s Store) *bucket {
	if w, ok := s.(watched); ok {
		s = w.Store
	}
	b, _ := s.(*bucket)
	return b
}
