package control

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	rpcstatus "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// A remote call is a POST to CallPath and its name. Commands send and get ProtobufType, in which an error is a
// google.rpc.Status.
const (
	CallPath     = "/api/v1/call/"
	ProtobufType = "application/protobuf"
	// timeoutHeader has the time that the caller will wait, such as 30s.
	timeoutHeader = "Curve-Timeout"
)

// IsRemote reports whether an address is that of a gateway's API, and not its control socket.
func IsRemote(address string) bool { return strings.HasPrefix(address, "https://") }

// DialRemote returns a client for the API at https://HOST:PORT. It connects at its first call.
func DialRemote(address string, config *tls.Config) (*Client, error) {
	u, err := url.Parse(address)
	if err != nil || u.Port() == "" || strings.Trim(u.Path, "/") != "" || u.User != nil {
		return nil, fmt.Errorf("%w: write the address of a gateway's --api-listen as https://HOST:PORT", backend.ErrInvalid)
	}
	return newClient(gatewayConn{&httpsConn{"https://" + u.Host, http.Transport{TLSClientConfig: config, Proxy: http.ProxyFromEnvironment}}, address}), nil
}

// httpsConn implements connection.
type httpsConn struct {
	address   string
	transport http.Transport
}

func (c *httpsConn) Invoke(ctx context.Context, method string, req, reply any, _ ...grpc.CallOption) error {
	body, err := proto.Marshal(req.(proto.Message))
	if err != nil {
		return fmt.Errorf("%w: %v", backend.ErrInvalid, err)
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, c.address+CallPath+path.Base(method), bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", ProtobufType)
	if end, limited := ctx.Deadline(); limited {
		r.Header.Set(timeoutHeader, time.Until(end).Round(time.Millisecond).String())
	}
	headers, _ := metadata.FromOutgoingContext(ctx)
	for _, task := range headers.Get(attendedHeader) {
		r.Header.Set(attendedHeader, base64.StdEncoding.EncodeToString([]byte(task)))
	}
	answer, body, err := c.exchange(r)
	failure := new(rpcstatus.Status)
	switch {
	case err != nil && ctx.Err() != nil:
		return status.FromContextError(ctx.Err()).Err()
	case err != nil:
		return fmt.Errorf("%w: %s: %v: check the address, --tls-dir, and the gateway's --api-listen", ErrUnreachable, c.address, err)
	case answer.Header.Get("Content-Type") == ProtobufType && answer.StatusCode == http.StatusOK:
		return proto.Unmarshal(body, reply.(proto.Message))
	case answer.Header.Get("Content-Type") == ProtobufType && proto.Unmarshal(body, failure) == nil && failure.GetCode() != 0:
		return status.ErrorProto(failure)
	}
	return fmt.Errorf("%w: %s answers %q, and is no gateway's API: give the address of --api-listen, not that of --http-listen", ErrUnreachable, c.address, answer.Status)
}

// exchange sends a request. While the gateway refuses it for the caller's rate, exchange waits and repeats it.
func (c *httpsConn) exchange(r *http.Request) (*http.Response, []byte, error) {
	for {
		answer, err := c.transport.RoundTrip(r)
		if err != nil {
			return nil, nil, err
		}
		body, err := io.ReadAll(io.LimitReader(answer.Body, maxAnswerBytes))
		answer.Body.Close()
		if err != nil || answer.Header.Get("Retry-After") == "" || !waits.Sleep(r.Context(), time.Second) {
			return answer, body, err
		}
		r = r.Clone(r.Context())
		r.Body, _ = r.GetBody() // cannot fail
	}
}

func (c *httpsConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.ErrUnsupported
}

func (c *httpsConn) Close() error {
	c.transport.CloseIdleConnections()
	return nil
}

// stallTimeout ends a call that has no timeout of its own, if it makes no progress.
const stallTimeout = 30 * time.Second

// ContextOf returns the context for Call, with the timeout and the task that the headers of a command's request name.
func ContextOf(r *http.Request) (context.Context, context.CancelFunc) {
	timeout, unlimited := time.ParseDuration(r.Header.Get(timeoutHeader))
	ctx := r.Context()
	task, _ := base64.StdEncoding.DecodeString(r.Header.Get(attendedHeader))
	if len(task) == 0 && unlimited != nil {
		task, _ = json.Marshal(Attended{ID: rand.Text(), Kind: "call", Subject: fmt.Sprintf("%.40s", path.Base(r.URL.Path)), Timeout: stallTimeout}) // cannot fail
	}
	if len(task) > 0 {
		ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(attendedHeader, string(task)))
	}
	if unlimited != nil {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, timeout)
}
