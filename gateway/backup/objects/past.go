package objects

// Object lock keeps the versions of an object, but lets anybody hide them behind a delete marker or a newer version.
// This file reads a bucket as it was at an earlier time.

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/opencurve/curve-nbd/backend"
)

// AsOfMark and a time in RFC 3339 may follow the URL of a bucket. The store then has the objects of that time, and
// refuses writes. As part of the URL, the time reaches every record that names the store, and a gateway that does not
// know it refuses the URL instead of reading the present.
const AsOfMark = "?as-of="

var errPast = fmt.Errorf("%w: a place cannot be changed as of an earlier time: leave --as-of out", backend.ErrInvalid)

// ErrPastDenied is for credentials that may not read old versions.
var ErrPastDenied = denied("S3 denies access to old versions: allow the credentials s3:ListBucketVersions and s3:GetObjectVersion")

// listing yields the objects below a prefix that exist, or existed at b.asOf, and any error.
func (b *bucket) listing(ctx context.Context, prefix string, recursive bool) iter.Seq[minio.ObjectInfo] {
	if b.asOf.IsZero() {
		return b.client().ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix, Recursive: recursive})
	}
	return func(yield func(minio.ObjectInfo) bool) {
		for h := range b.histories(ctx, prefix) {
			if !h.last.IsDeleteMarker && !yield(h.last) {
				return
			}
		}
	}
}

// history is what had happened to an object by b.asOf, or by now if that is zero.
type history struct {
	// last is the newest version, which may be a delete marker. If the listing has failed, it has only Err.
	last minio.ObjectInfo
	// stored and tag are the time and the ETag of the oldest version with data. They are zero if there is none.
	stored time.Time
	tag    string
}

// histories relies on the order of S3, which lists the versions of an object together, and the newest first.
func (b *bucket) histories(ctx context.Context, prefix string) iter.Seq[history] {
	return func(yield func(history) bool) {
		var h history
		exchangeOf(ctx).pages = nil // one read may list an object twice
		for v := range b.client().ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix, Recursive: true, WithVersions: true}) {
			if v.Err != nil {
				yield(history{last: v})
				return
			}
			backend.ReportProgress(ctx, 0, 0) // a long listing has not stalled
			if !b.asOf.IsZero() && v.LastModified.After(b.asOf) {
				continue
			}
			if v.Key != h.last.Key {
				if h.last.Key != "" && !yield(h) {
					return
				}
				h = history{last: v}
			}
			if !v.IsDeleteMarker {
				h.stored, h.tag = v.LastModified, v.ETag
			}
		}
		if h.last.Key != "" {
			yield(h)
		}
	}
}

// versionOf returns the ID of the version that an object had at b.asOf, "" for the present, or errAbsent.
func (b *bucket) versionOf(ctx context.Context, name string) (string, error) {
	if b.asOf.IsZero() {
		return "", nil
	}
	if id, known := b.versions.Load(name); known {
		return id.(string), nil
	}
	for o := range b.listing(ctx, b.key(name), true) {
		if o.Err != nil {
			return "", o.Err
		}
		if o.Key == b.key(name) {
			b.versions.Store(name, o.VersionID)
			return o.VersionID, nil
		}
	}
	if ctx.Err() != nil { // a listing that is cancelled just ends
		return "", ctx.Err()
	}
	return "", errAbsent
}

// Upload is the first upload of an object that a bucket still has a version of.
type Upload struct {
	Name string
	At   time.Time
	// Hidden means that the object has been deleted since, or overwritten with other data.
	Hidden bool
}

// EachUpload calls use for the objects whose names begin with prefix. A store without versions has none, and a store
// as of a time only those from before it.
func EachUpload(ctx context.Context, s Store, prefix string, use func(Upload)) error {
	b := bucketOf(s)
	if b == nil {
		return nil
	}
	ctx, end := watching(ctx, s)
	defer end()
	return b.doOrDeny(ctx, ErrPastDenied, "list the versions of", prefix, func(ctx context.Context) error {
		for h := range b.histories(ctx, b.key(prefix)) {
			if minio.ToErrorResponse(h.last.Err).StatusCode == http.StatusNotImplemented {
				return nil
			} else if h.last.Err != nil {
				return h.last.Err
			}
			if !h.stored.IsZero() && !h.stored.Equal(b.asOf) && h.last.VersionID != "" && h.last.VersionID != "null" {
				name := strings.TrimPrefix(strings.TrimPrefix(h.last.Key, b.prefix), "/")
				use(Upload{name, h.stored, h.last.IsDeleteMarker || h.last.ETag != h.tag})
			}
		}
		return ctx.Err()
	})
}
