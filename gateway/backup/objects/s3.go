package objects

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/gateway/internal/progress"
)

// attempts is how often a request is made before the caller learns of the trouble.
const attempts = 5

type patience struct {
	// stall ends a connection on which no byte moves. A limit for whole requests would fail on slow links.
	stall time.Duration
	// pause is before the second attempt, and doubles.
	pause time.Duration
}

var defaultPatience = patience{stall: time.Minute, pause: 100 * time.Millisecond}

var errNotStored = errors.New("the server has acknowledged an object, but does not have it as it was sent")

type bucket struct {
	client       *minio.Core
	transport    *http.Transport
	where        Location
	name, prefix string
	patience     patience
}

func openS3(l Location, p patience) (Store, error) {
	u, endpoint := parseURL(l.URL), parseURL(cmp.Or(l.Endpoint, "https://s3.amazonaws.com"))
	switch {
	case u == nil || u.Scheme != "s3" || s3utils.CheckValidBucketName(u.Host) != nil:
		return nil, fmt.Errorf("%w: write the place as s3://BUCKET/PREFIX, without credentials, or as a directory", backend.ErrInvalid)
	case endpoint == nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || len(endpoint.Path) > 1:
		return nil, fmt.Errorf("%w: write the endpoint as https://HOST[:PORT] or http://HOST[:PORT]", backend.ErrInvalid)
	case l.AccessKey == "" || l.SecretKey == "":
		return nil, fmt.Errorf("%w: no credentials for %s: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --secret-file", backend.ErrInvalid, l)
	}
	b := &bucket{where: l, name: u.Host, prefix: path.Clean("/" + u.Path)[1:], patience: p}
	b.transport = &http.Transport{
		Proxy: http.ProxyFromEnvironment, DialContext: p.dial, DisableCompression: true, MaxIdleConnsPerHost: 16, IdleConnTimeout: p.stall / 2,
	}
	var err error
	b.client, err = minio.NewCore(endpoint.Host, &minio.Options{
		Creds: credentials.NewStaticV4(l.AccessKey, l.SecretKey, l.SessionToken), Secure: endpoint.Scheme == "https", Region: l.Region,
		Transport: strictTransport{b.transport}, MaxRetries: 1, // do repeats, also when the body of an answer breaks off
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", backend.ErrInvalid, err)
	}
	return b, nil
}

func (b *bucket) key(name string) string { return path.Join(b.prefix, name) }

func (b *bucket) Put(ctx context.Context, name string, data []byte) error {
	sum := md5.Sum(data)
	return b.do(ctx, "put", name, func() error {
		_, err := b.client.PutObject(ctx, b.name, b.key(name), bytes.NewReader(data), int64(len(data)),
			base64.StdEncoding.EncodeToString(sum[:]), "", minio.PutObjectOptions{DisableContentSha256: true})
		if err != nil {
			return err
		}
		info, err := b.client.StatObject(ctx, b.name, b.key(name), minio.StatObjectOptions{})
		if err == nil && info.Size == int64(len(data)) && strings.EqualFold(info.ETag, hex.EncodeToString(sum[:])) {
			return nil
		}
		// Servers that encrypt have other ETags, so only the data can tell.
		stored, err := b.get(ctx, name, 0, int64(len(data))+1)
		if minio.ToErrorResponse(err).Code == minio.NoSuchKey || err == nil && !bytes.Equal(stored, data) {
			return errNotStored
		}
		return err
	})
}

func (b *bucket) Get(ctx context.Context, name string, off, length int64) (data []byte, err error) {
	err = b.do(ctx, "get", name, func() error {
		data, err = b.get(ctx, name, off, length)
		return err
	})
	return data, err
}

func (b *bucket) get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	var o minio.GetObjectOptions
	if err := o.SetRange(off, off+length-1); err != nil {
		return nil, err
	}
	body, info, _, err := b.client.GetObject(ctx, b.name, b.key(name), o)
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer body.Close()
	data := bytes.NewBuffer(make([]byte, 0, max(0, min(info.Size, length))+bytes.MinRead))
	_, err = data.ReadFrom(io.LimitReader(body, length))
	return data.Bytes(), err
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

// list is List for the names with some beginning. Unless it is recursive, it has "NAME/" for a whole directory.
func (b *bucket) list(ctx context.Context, dir, beginning string, recursive bool) (sizes map[string]int64, err error) {
	prefix := b.key(dir) + "/"
	err = b.do(ctx, "list", dir, func() error {
		sizes = map[string]int64{}
		for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix + beginning, Recursive: recursive}) {
			if o.Err != nil {
				return o.Err
			}
			progress.Report(ctx, 0, 0) // a long listing has not stalled
			if sizes[strings.TrimPrefix(o.Key, prefix)] = o.Size; len(sizes) > MaxListing {
				return errTooMany
			}
		}
		return ctx.Err() // a listing that is cancelled just ends
	})
	return sizes, err
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	err := b.do(ctx, "delete", name, func() error { return b.client.RemoveObject(ctx, b.name, b.key(name), minio.RemoveObjectOptions{}) })
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	return err
}

func (b *bucket) Close() { b.transport.CloseIdleConnections() }

// do makes a request, and repeats it while that may help.
func (b *bucket) do(ctx context.Context, verb, name string, request func() error) error {
	for attempt := 1; ; attempt++ {
		err := request()
		if err == nil {
			return nil
		}
		class := classify(err)
		if errors.Is(class, backend.ErrUnreachable) && attempt < attempts && await.Sleep(ctx, b.patience.pause<<(attempt-1)) {
			continue
		}
		return fmt.Errorf("%w (%s s3://%s/%s at %s: %.300s)", class, verb, b.name, b.key(name), b.client.EndpointURL().Host, b.redact(err.Error()))
	}
}

// redact is for servers that quote the request.
func (b *bucket) redact(text string) string {
	for _, secret := range []string{b.where.SecretKey, b.where.SessionToken} {
		if len(secret) >= 8 { // a shorter one would show by the gaps in other words
			text = strings.ReplaceAll(text, secret, "***")
		}
	}
	return text
}

// classify says what an error means, and what to do about it.
func classify(err error) error {
	answer := minio.ToErrorResponse(err)
	_, distrusted := errors.AsType[*tls.CertificateVerificationError](err)
	switch status := answer.StatusCode; {
	case errors.Is(err, errTooMany):
		return backend.ErrNotSupported
	case distrusted:
		return fmt.Errorf("%w: the gateway does not trust the certificate of S3: install its authority, or set SSL_CERT_FILE for the gateway", backend.ErrDenied)
	case answer.Code == minio.NoSuchKey:
		return backend.ErrNotFound
	case answer.Code == minio.NoSuchBucket:
		return fmt.Errorf("%w: the bucket does not exist: create it first", backend.ErrInvalid)
	case answer.Code == "RequestTimeTooSkewed":
		return fmt.Errorf("%w: the clocks of the gateway and of S3 differ too much: set the one that is wrong", backend.ErrDenied)
	case status == http.StatusInsufficientStorage || answer.Code == "QuotaExceeded":
		return errors.New("the bucket is full: make room with `backup rm` and `backup prune`")
	case status == http.StatusUnauthorized || status == http.StatusForbidden || answer.Code == "ExpiredToken":
		return fmt.Errorf("%w: S3 refuses the credentials: check both keys, and that they may get, put, list and delete", backend.ErrDenied)
	case status < 300 || status >= 500 || status == http.StatusRequestTimeout || status == http.StatusTooManyRequests,
		answer.Code == "RequestTimeout" || answer.Code == "BadDigest" || answer.Code == "IncompleteBody" || answer.Code == "OperationAborted":
		return fmt.Errorf("S3 is %w or fails", backend.ErrUnreachable)
	}
	return errors.New("S3 refuses the request: check the endpoint and the region")
}

func (p patience) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: p.stall}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return stallConn{conn, p.stall}, nil
}

// stallConn fails when nothing moves in either direction.
type stallConn struct {
	net.Conn
	limit time.Duration
}

func (c stallConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(c.limit)) // fails only if Read does too
	return c.Conn.Read(p)
}

func (c stallConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(c.limit))
	return c.Conn.Write(p)
}
