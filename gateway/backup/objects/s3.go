package objects

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/opencurve/curve-nbd/backend"
)

// maxListedBytes bounds the names of one listing. MaxListing of ours fit.
const maxListedBytes = 512 << 20

var errNotStored = errors.New("the server has acknowledged an object, but does not have it as it was sent")

type bucket struct {
	where        Location
	endpoint     *url.URL
	name, prefix string
	timeouts     timeouts
	transport    *http.Transport
	keyring      *keyring
	route        atomic.Pointer[route]
	// hidesOnly is set once a delete has left an object behind as an old version.
	hidesOnly atomic.Bool
	// versioned is set once an answer has named a version of an object.
	versioned atomic.Bool
	// asOf is zero for the present. Otherwise versions has the version IDs of the objects that were read, by name.
	asOf     time.Time
	versions sync.Map
}

func openS3(l Location, p timeouts) (Store, error) {
	var asOf time.Time
	if place, when, is := strings.Cut(l.URL, AsOfMark); is && asOf.UnmarshalText([]byte(when)) == nil && !asOf.IsZero() {
		l.URL = place // otherwise l.bucket refuses it
	}
	name, prefix, badURL := l.bucket()
	endpoint, badEndpoint := l.endpoint()
	if err := cmp.Or(badURL, badEndpoint, l.checkAccess()); err != nil {
		return nil, err
	}
	b := &bucket{where: l, endpoint: endpoint, name: name, prefix: prefix, asOf: asOf, timeouts: p, transport: p.transport(l.Authorities)}
	b.keyring = newKeyring(l, networkOf(endpoint, b.transport))
	if err := b.setRoute(l.Region, lookups[l.Addressing]); err != nil {
		return nil, err
	}
	return b, nil
}

func (b *bucket) key(name string) string { return path.Join(b.prefix, name) }

// Put verifies each upload, because a server may acknowledge an object that it has not kept. It compares size and ETag,
// which costs a second request, and reads the object back if they differ.
func (b *bucket) Put(ctx context.Context, name string, data []byte) error {
	if !b.asOf.IsZero() {
		return errPast
	}
	sum := md5.Sum(data)
	return b.do(ctx, "put", name, func(ctx context.Context) error {
		made, err := b.client().PutObject(ctx, b.name, b.key(name), bytes.NewReader(data), int64(len(data)),
			base64.StdEncoding.EncodeToString(sum[:]), "", minio.PutObjectOptions{DisableContentSha256: true})
		if err != nil {
			return err
		}
		b.noteVersion(made.VersionID)
		info, err := b.client().StatObject(ctx, b.name, b.key(name), minio.StatObjectOptions{})
		if err == nil && info.Size == int64(len(data)) && strings.EqualFold(info.ETag, hex.EncodeToString(sum[:])) {
			return nil
		}
		// With encryption such as SSE-KMS, the ETag is not the MD5, so read the object back.
		stored, err := b.get(ctx, name, 0, int64(len(data))+1)
		if errors.Is(err, errAbsent) || err == nil && !bytes.Equal(stored, data) {
			return errNotStored
		}
		return err
	})
}

func (b *bucket) List(ctx context.Context, dir string) (sizes map[string]int64, err error) {
	return b.list(ctx, dir, "", true)
}

func (b *bucket) namesWith(ctx context.Context, dir, prefix string) ([]string, error) {
	found, err := b.list(ctx, dir, prefix, true)
	return slices.Collect(maps.Keys(found)), err
}

func (b *bucket) subdirs(ctx context.Context, dir string) ([]string, error) {
	found, err := b.list(ctx, dir, "", false)
	return firstElements(found), err
}

// list is like List, for the names that start with beginning. Unless it is recursive, it returns "NAME/" for a whole
// directory.
func (b *bucket) list(ctx context.Context, dir, beginning string, recursive bool) (sizes map[string]int64, err error) {
	err = b.do(ctx, "list", dir, func(ctx context.Context) error {
		sizes, err = b.listOnce(ctx, b.key(dir)+"/", beginning, recursive)
		return err
	})
	return sizes, err
}

// listOnce returns the sizes of the keys that start with prefix and beginning, by what follows prefix.
func (b *bucket) listOnce(ctx context.Context, prefix, beginning string, recursive bool) (map[string]int64, error) {
	sizes, count, listedBytes := map[string]int64{}, 0, 0
	for o := range b.listing(ctx, prefix+beginning, recursive) {
		name, asked := strings.CutPrefix(o.Key, prefix)
		count, listedBytes = count+1, listedBytes+len(name)
		switch {
		case o.Err != nil:
			return nil, o.Err
		case !asked || o.Size < 0:
			return nil, oddAnswer("the listing is not the one that was asked for")
		case count > MaxListing:
			return nil, errTooMany
		case listedBytes > maxListedBytes:
			return nil, beyondLimit(maxListedBytes, "bytes of names")
		}
		backend.ReportProgress(ctx, 0, 0) // a long listing has not stalled
		sizes[strings.Clone(name)] = o.Size
	}
	return sizes, ctx.Err() // a listing that is cancelled just ends
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	if !b.asOf.IsZero() {
		return errPast
	}
	err := b.do(ctx, "delete", name, func(ctx context.Context) error {
		err := b.client().RemoveObject(ctx, b.name, b.key(name), minio.RemoveObjectOptions{})
		if exchangeOf(ctx).deleteMarker {
			b.hidesOnly.Store(true)
		}
		return err
	})
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	return err
}

func (b *bucket) Close() { b.transport.CloseIdleConnections() }
