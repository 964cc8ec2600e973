package objects

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"
)

var errAbsent = errors.New("there is no such object")

func (b *bucket) Get(ctx context.Context, name string, off, length int64) (data []byte, err error) {
	err = b.do(ctx, "get", name, func(ctx context.Context) error {
		data, err = b.get(ctx, name, off, length)
		return err
	})
	return data, err
}

// get reads a range of an object. It trusts an answer only if that is clearly the requested range. Any other answer,
// including 403, 404 and 416, must agree with a listing, because the caller treats wrong or missing bytes as damage.
func (b *bucket) get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	version, err := b.versionOf(ctx, name)
	if err != nil {
		return nil, err
	}
	o := minio.GetObjectOptions{VersionID: version}
	if err := o.SetRange(off, off+length-1); err != nil {
		return nil, err
	}
	o.Set("Accept-Encoding", "identity")
	body, info, header, err := b.client().GetObject(ctx, b.name, b.key(name), o)
	if err != nil {
		return nil, b.checkRefusal(ctx, name, off, err)
	}
	defer body.Close()
	b.noteVersion(info.VersionID)
	p, err := b.partOf(ctx, name, header, info.Size, off, length)
	if err != nil {
		return nil, err
	}
	from, to := min(off, p.size), min(off+length, p.size)
	if p.first < 0 || p.first > from || p.end < to {
		return nil, oddAnswer("the answer has another range than was asked for")
	}
	if from == to {
		return nil, nil
	}
	if _, err := io.CopyN(io.Discard, body, from-p.first); err != nil {
		return nil, err
	}
	data := make([]byte, to-from)
	if _, err = io.ReadFull(body, data); err != nil {
		return nil, err
	}
	if info.Size < 0 { // only its length shows that the answer is this object
		if rest, err := io.Copy(io.Discard, io.LimitReader(body, p.end-to+1)); err != nil || rest != p.end-to {
			return nil, errOtherSize
		}
	}
	return data, nil
}

var errOtherSize = oddAnswer("the answer has another size than the object")

// part says which bytes an answer has of an object of some size.
type part struct{ first, end, size int64 }

// partOf reads the header of an answer. sent is the length of its body, or -1.
func (b *bucket) partOf(ctx context.Context, name string, header http.Header, sent, off, length int64) (p part, err error) {
	if coding := header.Get("Content-Encoding"); coding != "" && coding != "identity" && coding != "aws-chunked" {
		return p, oddAnswer("the answer was compressed on its way")
	}
	fields, _ := fmt.Sscanf(header.Get("Content-Range"), "bytes %d-%d/%d", &p.first, &p.end, &p.size)
	p.end++
	hasRange, hasSize := fields >= 2, fields == 3
	if !hasSize || strings.HasPrefix(header.Get("Content-Type"), "text/") || off > 0 && p.size < off+length {
		listed, err := b.listedSize(ctx, name)
		if err != nil {
			return p, err
		}
		if hasSize && listed != p.size {
			return p, errOtherSize
		}
		p.size = listed
	}
	switch {
	case hasRange:
		p.end = min(p.end, p.size)
	case sent == min(length, p.size-off) && sent > 0:
		p.first, p.end = off, off+sent
	default: // a cache may ignore Range
		p.first, p.end = 0, p.size
	}
	if sent >= 0 && sent != p.end-p.first {
		return p, errOtherSize
	}
	return p, nil
}

// checkRefusal interprets a failed GET with the help of a listing. It returns errAbsent for a missing object, and nil
// for one that ends before off. The status alone is unreliable: under a policy for one prefix, some servers answer 403
// for a missing object, and a cache may repeat an old 404.
func (b *bucket) checkRefusal(ctx context.Context, name string, off int64, refusal error) error {
	answer := minio.ToErrorResponse(refusal)
	beyondEnd := answer.StatusCode == http.StatusRequestedRangeNotSatisfiable
	forbidden := answer.Code == minio.AccessDenied && !exchangeOf(ctx).foreign
	if !beyondEnd && !forbidden && answer.Code != minio.NoSuchKey && answer.Code != minio.NoSuchVersion {
		return refusal
	}
	switch size, err := b.listedSize(ctx, name); {
	case answer.Code == minio.NoSuchKey && minio.ToErrorResponse(err).Code == minio.AccessDenied:
		return errAbsent // a policy may allow only some listings
	case err != nil:
		return err
	case forbidden:
		return refusal
	case beyondEnd && size <= off:
		return nil
	}
	return oddAnswer(fmt.Sprintf("the object is listed, but a read gets status %d", answer.StatusCode))
}

// listedSize returns errAbsent for an object that no listing shows.
func (b *bucket) listedSize(ctx context.Context, name string) (int64, error) {
	sizes, err := b.listOnce(ctx, b.key(name), "", true)
	size, listed := sizes[""]
	if err == nil && !listed {
		err = errAbsent
	}
	return size, err
}
