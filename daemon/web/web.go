// Package web serves the read-only page of a gateway with its views. Its API has those and the calls of the control
// socket, on a listener of its own that always needs a certificate. The rest of this comment is about the page's listener.
//
// A client on the same machine is judged by its user, and must use a loopback name or a declared one, which defeats
// DNS rebinding. A reverse proxy is such a client. Any other client needs TLS with the certificate of a viewer or an admin.
// The page's files are embedded as they are.
package web

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"net/url"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

//go:embed page
var files embed.FS

// answerTimeout drops a viewer that does not read.
const answerTimeout = 15 * time.Second

// Views answers GET /api/v1/NAME?QUERY.
type Views func(ctx context.Context, name string, query url.Values) (any, error)

// Register adds the page and the API to the routes of a server that uses Listen and ConnContext. names are the
// host names under which a reverse proxy on this machine may offer them.
func Register(mux *http.ServeMux, views Views, names ...string) {
	registerPage(mux, views, func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			setHeaders(w)
			if err := admit(r, names); err != nil {
				http.Error(w, err.Error(), http.StatusForbidden)
				return
			}
			next.ServeHTTP(w, r)
		})
	})
}

func registerPage(mux *http.ServeMux, views Views, guard func(http.Handler) http.Handler) {
	page, _ := fs.Sub(files, "page") // the name is valid
	mux.Handle("GET /{$}", guard(http.FileServerFS(page)))
	mux.Handle("GET /page/", guard(http.FileServerFS(files)))
	mux.Handle("GET /api/v1/{view...}", guard(views))
}

func setHeaders(w http.ResponseWriter) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(answerTimeout))
	w.Header().Set("Content-Security-Policy", "default-src 'self'; img-src 'self' data:; base-uri 'none'; frame-ancestors 'none'")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
}

func (views Views) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	query.Del("fresh") // viewers must not bypass the caches and put load on the MDS
	answer, err := views(r.Context(), r.PathValue("view"), query)
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		answer = map[string]string{"error": err.Error()}
		w.WriteHeader(statusOf(err))
	}
	_ = json.NewEncoder(w).Encode(answer) // the viewer has gone
}

func statusOf(err error) int {
	switch {
	case errors.Is(err, backend.ErrInvalid):
		return http.StatusBadRequest
	case errors.Is(err, backend.ErrNotFound), errors.Is(err, backend.ErrNotSupported):
		return http.StatusNotFound
	case errors.Is(err, backend.ErrDenied), errors.Is(err, backend.ErrReadOnly):
		return http.StatusForbidden
	case errors.Is(err, backend.ErrExists), errors.Is(err, backend.ErrBusy):
		return http.StatusConflict
	case errors.Is(err, backend.ErrNoSpace):
		return http.StatusInsufficientStorage
	case errors.Is(err, backend.ErrOverload):
		return http.StatusTooManyRequests
	}
	return http.StatusServiceUnavailable
}
