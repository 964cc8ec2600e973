// Package objects keeps named objects in a directory or in an S3 bucket. It uses four plain verbs, which
// every server that imitates S3 gets right.
//
// Errors wrap those of package backend. ErrUnreachable may pass by itself; all others need somebody to act.
// No error has a secret in it.
package objects

import (
	"context"
	"fmt"
	"net/url"
	"path"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// MaxListing bounds the objects of one List: 64 TiB in objects of 16 MiB.
const MaxListing = 4 << 20

// Store has objects, whose names are paths. Methods may be called concurrently.
type Store interface {
	// Put stores an object durably. Nobody sees a part of it under its name. A crash may leave an object whose
	// name goes on with TemporaryMark.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns length bytes from off on, or fewer if the object ends. ErrNotFound.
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

// Location says where a store is, and how to get in.
type Location struct {
	// URL is s3://BUCKET/PREFIX, or the absolute path of a directory. The other fields are for S3.
	URL string `json:"url"`
	// Endpoint is http[s]://HOST[:PORT], "" for Amazon.
	Endpoint     string `json:"endpoint,omitempty"`
	Region       string `json:"region,omitempty"`
	AccessKey    string `json:"access_key,omitempty"`
	SecretKey    string `json:"secret_key,omitempty"`
	SessionToken string `json:"session_token,omitempty"`
}

// String leaves the secrets out.
func (l Location) String() string { return l.URL }

// IsDir says whether the store is a directory.
func (l Location) IsDir() bool { return path.IsAbs(l.URL) }

// Open checks a location, and does no IO. ErrInvalid.
func Open(l Location) (Store, error) {
	if l.IsDir() {
		return interruptible{directory(l.URL)}, nil
	}
	return openS3(l, defaultPatience)
}

// parseURL returns nil unless text has a host and nothing that may be a secret.
func parseURL(text string) *url.URL {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || strings.ContainsAny(text, "@?#") {
		return nil
	}
	return u
}

var errTooMany = fmt.Errorf("%w: more than %d objects in one listing", backend.ErrNotSupported, MaxListing)
