package objects

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
)

// headSize is enough for what comes before the root element of an XML document.
const headSize = 512

// strictTransport fails a request whose answer is not from S3, such as the error page of a proxy. The client
// library would take it for an empty listing or a missing object, and prune would delete what backups need.
type strictTransport struct{ http.RoundTripper }

func (t strictTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	answer, err := t.RoundTripper.RoundTrip(r)
	if err != nil || r.Method != http.MethodGet {
		return answer, err
	}
	var root string
	switch {
	case answer.StatusCode == http.StatusNotFound:
		root = "<Error"
	case answer.StatusCode == http.StatusOK && r.URL.Query().Has("list-type"):
		root = "<ListBucket"
	default:
		return answer, nil
	}
	body := bufio.NewReaderSize(answer.Body, headSize)
	if head, _ := body.Peek(headSize); !bytes.Contains(head, []byte(root)) {
		answer.Body.Close()
		return nil, fmt.Errorf("the answer %q is not from S3: check the endpoint, and any proxy", answer.Status)
	}
	answer.Body = struct {
		io.Reader
		io.Closer
	}{body, answer.Body}
	return answer, nil
}
