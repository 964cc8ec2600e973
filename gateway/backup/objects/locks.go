package objects

// Object lock protects each object for the bucket's default retention, counted from its upload. But a new backup also
// needs old objects, whose locks end earlier or have ended. This file extends them.

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	day = 24 * time.Hour
	// lockMargin is the time that a backup has from NextLock to the upload of its manifest. If it takes longer, it is
	// locked until Lock.Until, but its manifest may outlast its data.
	lockMargin = 6 * time.Hour
	// maxLockDays is the longest retention that S3 allows.
	maxLockDays = 100 * 365
)

var errLockPolicy = denied("allow the credentials s3:GetBucketObjectLockConfiguration, s3:GetObjectRetention and s3:PutObjectRetention")

// Lock says how a backup is protected from deletion. Its times are those of the server.
type Lock struct {
	Mode minio.RetentionMode `json:"mode"`
	// Until is the end of the bucket's default retention, counted from the backup.
	Until time.Time `json:"until"`
	// Shared is the end of the locks of the objects that backups share. It is Until, rounded up to a quarter of the
	// retention, but to 1 day at least and 30 at most. So most backups get the same time as their predecessor, and need
	// not extend its objects again.
	Shared time.Time `json:"shared"`
}

// NextLock returns the lock for a backup that ends now. That is zero if the store has no default retention.
//
// A server may refuse to tell, or know nothing of object lock. Only a bucket with versions can have it, so that is an
// error only if an earlier read or write has shown a version.
func NextLock(ctx context.Context, s Store) (l Lock, _ error) {
	b := bucketOf(s)
	if b == nil {
		return l, nil
	}
	ctx, end := watching(ctx, s)
	defer end()
	err := b.doOrDeny(ctx, errLockPolicy, "read the object lock of", "", func(ctx context.Context) error {
		_, mode, count, unit, err := b.client().GetObjectLockConfig(ctx, b.name)
		switch answer := minio.ToErrorResponse(err); {
		case err == nil && count == nil, answer.Code == "ObjectLockConfigurationNotFoundError":
			return nil
		case err != nil && !b.versioned.Load(), answer.StatusCode == http.StatusNotImplemented:
			return nil
		case err != nil:
			return err
		}
		days, now := int(min(*count, maxLockDays+1)), exchangeOf(ctx).date
		l.Mode, l.Until = *mode, now.AddDate(0, 0, days)
		if *unit == minio.Years {
			l.Until, days = now.AddDate(days, 0, 0), days*365
		}
		if !mode.IsValid() || days == 0 || days > maxLockDays || now.IsZero() {
			return fmt.Errorf("%w: the answer has no valid retention, or no date: check the endpoint, and any proxy", backend.ErrNotSupported)
		}
		step := time.Duration(min(max(days/4, 1), 30)) * day
		l.Shared = l.Until.Add(lockMargin + step).Truncate(step)
		return nil
	})
	return l, err
}

// Extend locks the current version of an object until l.Shared at least. l is from NextLock.
func Extend(ctx context.Context, s Store, name string, l Lock) error {
	b := bucketOf(s)
	ctx, end := watching(ctx, s)
	defer end()
	var weaker bool
	err := b.doOrDeny(ctx, errLockPolicy, "lock", name, func(ctx context.Context) error {
		put := func(mode minio.RetentionMode) error {
			return b.client().PutObjectRetention(ctx, b.name, b.key(name), minio.PutObjectRetentionOptions{Mode: &mode, RetainUntilDate: &l.Shared})
		}
		refusal := put(l.Mode)
		switch status := minio.ToErrorResponse(refusal).StatusCode; {
		case status == http.StatusNotImplemented:
			return fmt.Errorf("%w: the server cannot extend locks: use another one", backend.ErrNotSupported)
		case status != http.StatusBadRequest && status != http.StatusForbidden:
			return refusal
		}
		// S3 also refuses to shorten a lock or to change its mode, which happens after a change of the bucket's default.
		mode, until, err := b.client().GetObjectRetention(ctx, b.name, b.key(name), "")
		switch {
		case err != nil || until == nil:
		case *mode != l.Mode && *mode != minio.Compliance:
			weaker = true
			return nil
		case !until.Before(l.Shared):
			return nil
		case *mode != l.Mode:
			return put(*mode)
		}
		return refusal
	})
	if weaker {
		return errors.New("older objects are locked in governance mode, and the bucket now has compliance mode: wait until those locks end, or back up to a new prefix")
	}
	return err
}

// noteVersion takes the version ID from an answer about an object.
func (b *bucket) noteVersion(id string) {
	if id != "" && id != "null" {
		b.versioned.Store(true)
	}
}
