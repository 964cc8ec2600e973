package objects

import (
	"context"
	"io"
	"net/http"
	"time"
)

// Watched returns a store that calls begin before each call to s, and end after it. s reports the progress of the
// call to the context that begin returns.
func Watched(s Store, begin func(context.Context) (_ context.Context, end func())) Store {
	return watched{s, begin}
}

type watched struct {
	Store
	begin func(context.Context) (context.Context, func())
}

// watching begins a call that is not a method of Store.
func watching(ctx context.Context, s Store) (_ context.Context, end func()) {
	if w, ok := s.(watched); ok {
		return w.begin(ctx)
	}
	return ctx, func() {}
}

func (w watched) Put(ctx context.Context, name string, data []byte) error {
	ctx, end := w.begin(ctx)
	defer end()
	return w.Store.Put(ctx, name, data)
}

func (w watched) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	ctx, end := w.begin(ctx)
	defer end()
	return w.Store.Get(ctx, name, off, length)
}

func (w watched) List(ctx context.Context, dir string) (map[string]int64, error) {
	ctx, end := w.begin(ctx)
	defer end()
	return w.Store.List(ctx, dir)
}

func (w watched) Delete(ctx context.Context, name string) error {
	ctx, end := w.begin(ctx)
	defer end()
	return w.Store.Delete(ctx, name)
}

func (w watched) namesWith(ctx context.Context, dir, prefix string) ([]string, error) {
	ctx, end := w.begin(ctx)
	defer end()
	return NamesWith(ctx, w.Store, dir, prefix)
}

func (w watched) subdirs(ctx context.Context, dir string) ([]string, error) {
	ctx, end := w.begin(ctx)
	defer end()
	return Subdirs(ctx, w.Store, dir)
}

// watchedTransport reports the progress of requests. It does not look at the connection, since a proxy completes the
// TLS handshake even if the server behind it hangs.
type watchedTransport struct{ http.RoundTripper }

func (t watchedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	call, began := WatchedCallOf(r.Context()), time.Now()
	if call == nil {
		return t.RoundTripper.RoundTrip(r)
	}
	if r.Body != nil && r.Body != http.NoBody {
		r = r.WithContext(r.Context()) // A RoundTripper must not change its caller's request.
		r.Body = watchedBody{r.Body, call.Sent}
	}
	answer, err := t.RoundTripper.RoundTrip(r)
	// A failure that comes at once shows that the backup place does not hang. A late one is a timeout, here or in a
	// proxy.
	failed := err != nil || answer.StatusCode >= http.StatusInternalServerError
	if failed && (r.Context().Err() != nil || time.Since(began) >= silenceTimeout) {
		return answer, err
	}
	call.Answered()
	if err == nil {
		answer.Body = watchedBody{answer.Body, call.Answered}
	}
	return answer, err
}

type watchedBody struct {
	io.ReadCloser
	moved func()
}

func (b watchedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.moved()
	}
	return n, err
}
