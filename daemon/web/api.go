package web

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/pki"
)

const jsonType = "application/json"

// overloadPause is how long a connection is not read after its caller has exceeded a limit. The refusal itself is sent
// at once. So a client that repeats it without a pause costs next to no CPU time.
const overloadPause = 500 * time.Millisecond

// API serves the calls of the control socket, the page and its views to the holders of certificates.
type API struct {
	Calls        *control.Remote
	Certificates *pki.Source
	Version      string
}

// Handler returns the handler for a listener of API.Listen.
func (a API) Handler() http.Handler {
	mux := http.NewServeMux()
	registerPage(mux, Views(a.view), func(next http.Handler) http.Handler { return next })
	mux.HandleFunc("POST "+control.CallPath+"{name}", a.call)
	mux.HandleFunc("GET /api/v1/openapi.json", func(w http.ResponseWriter, r *http.Request) {
		text, err := a.Calls.OpenAPI(a.Version)
		answer(w, r, text, err)
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		setHeaders(w)
		by, err := a.callerOf(r)
		if err != nil {
			w.Header().Set("Connection", "close")
			answer(w, r, nil, fmt.Errorf("%w: %v", backend.ErrDenied, err))
			return
		}
		done, err := a.Calls.BeginRequest(by)
		if err != nil {
			w.Header().Set("Retry-After", "1")
			answer(w, r, nil, err)
			waits.Sleep(r.Context(), overloadPause)
			return
		}
		defer done()
		mux.ServeHTTP(w, r.WithContext(by.Context(r.Context())))
	})
}

// callerOf checks each request, so that a revocation also ends open connections.
func (a API) callerOf(r *http.Request) (backend.RemoteCaller, error) {
	if r.TLS == nil || len(r.TLS.VerifiedChains) == 0 {
		return backend.RemoteCaller{}, errors.New("the API needs a certificate: an admin makes one with `curve-nbd cert server NAME --role admin|viewer|tenant`")
	}
	name, err := a.Certificates.CheckCaller(r.TLS.VerifiedChains[0][0], hostOf(r.Host))
	return backend.RemoteCaller{Role: string(name.Role), Name: name.Name, Address: hostOf(r.RemoteAddr)}, err
}

func hostOf(address string) string { return (&url.URL{Host: address}).Hostname() }

func contentType(r *http.Request) string {
	name, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	return name
}

func (a API) call(w http.ResponseWriter, r *http.Request) {
	decode, encode := control.DecodeJSON, control.EncodeJSON
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, control.MaxRequestBytes))
	switch {
	case err != nil:
		err = fmt.Errorf("%w: a request has at most %d bytes, and must arrive within %v: %v", backend.ErrInvalid, control.MaxRequestBytes, RequestTimeout, err)
	case contentType(r) == control.ProtobufType:
		decode, encode = proto.Unmarshal, proto.Marshal
	case contentType(r) != jsonType: // A browser sends its certificate with the form of any site, but no form has this type.
		err = fmt.Errorf("%w: send the header Content-Type: %s, as curl does with --json", backend.ErrInvalid, jsonType)
	}
	var reply proto.Message
	if err == nil {
		ctx, cancel := control.ContextOf(r)
		defer cancel()
		reply, err = a.Calls.Call(ctx, backend.RemoteCallerOf(ctx), r.PathValue("name"), func(req proto.Message) error { return decode(body, req) })
	}
	if err == nil {
		body, err = encode(reply)
	}
	answer(w, r, body, err)
}

// view implements Views with the call that commands use, so that the same rules apply.
func (a API) view(ctx context.Context, name string, query url.Values) (any, error) {
	reply, err := a.Calls.Call(ctx, backend.RemoteCallerOf(ctx), "GetView", func(req proto.Message) error {
		proto.Merge(req, &controlpb.ViewRequest{Name: name, Query: query.Encode()})
		return nil
	})
	if err != nil {
		return nil, cmp.Or(pb.ServiceError(err), err)
	}
	return json.RawMessage(reply.(*controlpb.Document).GetJson()), nil
}

// answer sends a body, or else an error, in the format of the request.
func answer(w http.ResponseWriter, r *http.Request, body []byte, err error) {
	format, code := jsonType, http.StatusOK
	if contentType(r) == control.ProtobufType {
		format = control.ProtobufType
	}
	if err != nil {
		failure := status.Convert(pb.ToStatus(err))
		meant := pb.ServiceError(failure.Err())
		if meant == nil && failure.Code() != codes.Unknown {
			meant = backend.ErrUnreachable
		}
		code = statusOf(meant)
		body, _ = json.Marshal(map[string]string{"error": failure.Message(), "reason": pb.StatusOf(cmp.Or(meant, err)).String()}) // cannot fail
		if format == control.ProtobufType {
			body, _ = proto.Marshal(failure.Proto()) // Without a body, the command reports the HTTP status.
		}
	}
	if format == jsonType {
		body = append(body, '\n')
	}
	w.Header().Set("Content-Type", format)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	sender := http.NewResponseController(w)
	_ = sender.SetWriteDeadline(time.Now().Add(answerTimeout))
	w.WriteHeader(code)
	_, _ = w.Write(body) // the caller has gone
	_ = sender.Flush()
}
