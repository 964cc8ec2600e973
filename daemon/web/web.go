// Package web serves the page of a gateway and its API, both read-only.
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
	page, _ := fs.Sub(files, "page") // the name is valid
	mux.Handle("GET /{$}", guard(http.FileServerFS(page), names))
	mux.Handle("GET /page/", guard(http.FileServerFS(files), names))
	mux.Handle("GET /api/v1/{view...}", guard(views, names))
}

func guard(next http.Handler, names []string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(answerTimeout))
		w.Header().Set("Content-Security-Policy", "default-src 'self'; img-src 'self' data:; base-uri 'none'; frame-ancestors 'none'")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		if err := admit(r, names); err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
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
	}
	return http.StatusServiceUnavailable
}
