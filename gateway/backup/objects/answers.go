package objects

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// These limits apply to all answers except the data of objects. A page of a listing normally has 1000 entries.
const (
	maxHeaderSize   = 1 << 20
	maxErrorSize    = 64 << 10
	maxDocumentSize = 16 << 20
	maxNesting      = 16
	maxPageEntries  = 50_000
	maxPages        = 100_000
)

// exchange collects details of one attempt that the transport sees, but that the S3 library does not pass on.
type exchange struct {
	host       string
	retryAfter time.Duration
	// foreign means that the last answer was an error, but not in S3's XML.
	foreign bool
	// deleteMarker means that a delete has only hidden the object.
	deleteMarker bool
	// date is the server's time in the last answer, or zero.
	date time.Time
	// pages has the hashes of the continuation tokens of a listing.
	pages map[[sha256.Size]byte]bool
}

// exchangeKey finds the exchange in the context of a request.
type exchangeKey struct{}

func exchangeOf(ctx context.Context) *exchange {
	if seen, ok := ctx.Value(exchangeKey{}).(*exchange); ok {
		return seen
	}
	return &exchange{}
}

// strictTransport fails a request whose answer is not from S3, such as the error page of a proxy. The client library
// would mistake it for an empty listing or a missing object, and prune would delete what backups need.
type strictTransport struct{ http.RoundTripper }

func (t strictTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	seen := exchangeOf(r.Context())
	seen.host = r.URL.Host
	token := r.URL.Query().Get("continuation-token")
	if r.URL.Query().Has("versions") {
		token = r.URL.RawQuery
	}
	if err := seen.turnPage(token); err != nil {
		return nil, err
	}
	answer, err := t.RoundTripper.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	if r.Method == http.MethodHead || r.Header.Get("Range") != "" && answer.StatusCode < 300 {
		return answer, nil // bucket.get checks an object
	}
	defer answer.Body.Close()
	body, err := seen.read(r, answer)
	if err != nil {
		return nil, err
	}
	answer.Body = io.NopCloser(bytes.NewReader(body))
	return answer, nil
}

// turnPage notes the continuation token of a listing, and fails a listing that would never end.
func (e *exchange) turnPage(token string) error {
	switch sum := sha256.Sum256([]byte(token)); {
	case token == "":
	case e.pages[sum]:
		return oddAnswer("the listing repeats a page")
	case len(e.pages) >= maxPages:
		return beyondLimit(maxPages, "pages")
	case e.pages == nil:
		e.pages = map[[sha256.Size]byte]bool{sum: true}
	default:
		e.pages[sum] = true
	}
	return nil
}

// read checks an answer that is not an object's data, and returns its body.
func (e *exchange) read(r *http.Request, answer *http.Response) ([]byte, error) {
	limit, refusal := int64(maxDocumentSize), answer.StatusCode >= 300
	if refusal {
		limit = maxErrorSize
	}
	body, err := io.ReadAll(io.LimitReader(answer.Body, limit+1))
	if err != nil {
		return nil, err
	}
	if len(body) > maxDocumentSize {
		return nil, beyondLimit(maxDocumentSize, "bytes")
	}
	root, err := rootOf(body)
	seconds, _ := strconv.ParseInt(answer.Header.Get("Retry-After"), 10, 32)
	e.retryAfter, e.foreign = time.Duration(seconds)*time.Second, refusal && root != "Error"
	e.deleteMarker = answer.Header.Get("X-Amz-Delete-Marker") == "true"
	e.date, _ = http.ParseTime(answer.Header.Get("Date"))
	switch {
	case answer.StatusCode == http.StatusNotFound && e.foreign && (r.Method != http.MethodDelete || len(body) > 0),
		!refusal && (strings.EqualFold(root, "html") || root == "Error"),
		!refusal && r.URL.Query().Has("list-type") && !strings.HasPrefix(root, "ListBucket"),
		!refusal && r.URL.Query().Has("versions") && !strings.HasSuffix(root, "VersionsResult"):
		return nil, oddAnswer(fmt.Sprintf("the answer %q is not from S3", answer.Status))
	case refusal:
		return body, nil
	}
	return body, err
}

// rootOf returns the root element of what may be XML. It fails for a document that would take much memory to decode.
func rootOf(document []byte) (root string, err error) {
	decoder := xml.NewDecoder(bytes.NewReader(document))
	for depth, entries := 0, 0; ; {
		switch token, _ := decoder.RawToken(); token := token.(type) {
		case nil: // the end, or bad syntax, which the library reports
			return root, nil
		case xml.EndElement:
			depth--
		case xml.StartElement:
			root = cmp.Or(root, token.Name.Local)
			depth++
			if depth == 2 {
				entries++
			}
		}
		if depth > maxNesting {
			return root, beyondLimit(maxNesting, "levels of nesting")
		}
		if entries > maxPageEntries {
			return root, beyondLimit(maxPageEntries, "entries in one page")
		}
	}
}

func oddAnswer(what string) error {
	return fmt.Errorf("%s: check the endpoint, and any proxy or cache", what)
}

func beyondLimit(limit int, units string) error {
	return fmt.Errorf("%w: the answer has more than %d %s: check the endpoint", backend.ErrNotSupported, limit, units)
}
