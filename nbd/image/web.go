package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/image/internal/unwrap"
)

// maxSilence is how long a web server may send nothing.
const maxSilence = 2 * time.Minute

var errSilent = fmt.Errorf("the server has sent nothing for %v", maxSilence)

// openWeb reads a file of a web server once and in order, which every server can do.
func (i *Image) openWeb(ctx context.Context, uri string) error {
	request, end := context.WithCancelCause(ctx)
	watch := func() (stop func() bool) { return time.AfterFunc(maxSilence, func() { end(errSilent) }).Stop }
	req, err := http.NewRequestWithContext(request, http.MethodGet, uri, nil)
	if err != nil {
		return badURI(uri)
	}
	req.Header.Set("Accept-Encoding", "identity") // else the size is not known
	stop := watch()
	resp, err := http.DefaultClient.Do(req)
	stop()
	if err != nil {
		if withURL, ok := errors.AsType[*url.Error](err); ok {
			withURL.URL = redacted(withURL.URL)
		}
		return err
	}
	i.closes = append(i.closes, func(context.Context) error {
		defer end(nil)
		return resp.Body.Close()
	})
	if code := resp.StatusCode; code != http.StatusOK {
		err := fmt.Errorf("%s: the server says %d %s", redacted(uri), code, http.StatusText(code))
		if code == http.StatusNotFound || code == http.StatusGone {
			err = fmt.Errorf("%w: %w", backend.ErrNotFound, err)
		}
		return err
	}
	i.name, i.declared = req.URL.Path, resp.Header.Get("Content-Type")
	body, size, err := i.decodeBody(resp, watch)
	if err != nil {
		return err
	}
	return i.openStream(ctx, i.sum.checked(body), size, nil)
}

// decodeBody removes a Content-Encoding. Object stores send whatever the uploader has set, even if it is wrong.
func (i *Image) decodeBody(resp *http.Response, watch func() (stop func() bool)) (io.Reader, int64, error) {
	body := unwrap.ReadFunc(func(p []byte) (int, error) {
		defer watch()()
		n, err := resp.Body.Read(p)
		if err != nil && err != io.EOF {
			err = fmt.Errorf("the download was cut short (%w): try again", err)
		}
		return n, err
	})
	switch encoding := strings.TrimPrefix(strings.ToLower(resp.Header.Get("Content-Encoding")), "x-"); encoding {
	case "br":
		return nil, 0, fmt.Errorf("%w: the server sends Content-Encoding br: download the image first, with `curl --compressed`", backend.ErrInvalid)
	case "gzip", "zstd", "deflate":
		s, err := unwrap.NewStream(i.limit(i.sum.hashed(body)), resp.ContentLength)
		if err != nil || encoding != "deflate" && encoding != unwrap.Compression(s.Head) {
			return s, s.Size, err
		}
		i.name = unwrap.Unpacked(i.name)
		decoded, err := unwrap.Decompress(s, encoding)
		return decoded, -1, err
	}
	return body, resp.ContentLength, nil
}

// badURI omits the parser's error, which may quote a part of a password.
func badURI(uri string) error {
	return fmt.Errorf("%w: %q is no valid URL: check the host and port, and percent-encode special characters", backend.ErrInvalid, redacted(uri))
}

// redacted returns a URI, even a malformed one, without its credentials and its query, which may have a signature.
func redacted(uri string) string {
	scheme, rest, _ := strings.Cut(uri, "://")
	at, query := strings.LastIndex(rest, "@"), strings.Index(rest+"?", "?")
	return scheme + "://" + rest[min(at+1, query):query]
}
