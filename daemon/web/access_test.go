package web

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/pki"
)

// farListener has its clients seem to be on another machine.
type (
	farListener struct{ net.Listener }
	farConn     struct{ net.Conn }
)

func (l farListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return farConn{c}, err
}

func (farConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }

func TestOnlyViewersSeeThePageFromAfar(t *testing.T) {
	dir, out := t.TempDir(), t.TempDir()
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(pki.Found(dir))
	check(pki.IssueMember(dir, pki.Viewer, "viewer", nil, out+"/viewer"))
	check(pki.IssueMember(dir, pki.Viewer, "revoked", nil, out+"/revoked"))
	check(pki.IssueClient(dir, "client", out+"/client", time.Hour))
	check(nil, pki.Revoke(dir, "revoked", false))
	authority, err := os.ReadFile(dir + "/ca-cert.pem")
	check(nil, err)
	mux := http.NewServeMux()
	mux.HandleFunc("GET /metrics", func(http.ResponseWriter, *http.Request) {})
	Register(mux, func(context.Context, string, url.Values) (any, error) { return 1, nil }, "proxied.example.org")
	const stranger = "127.0.0.1:2" // the host in the requests of a user who is not admitted
	for _, c := range []struct {
		far                      bool
		scheme, path, host, pair string
		want                     int
	}{
		{false, "http", "/", "localhost:1", "", 200},
		{false, "http", "/", stranger, "", 403},
		{false, "https", "/api/v1/df", stranger, "", 403},
		{false, "https", "/api/v1/df", stranger, "viewer/admin", 200},
		{false, "http", "/metrics", stranger, "", 200},
		{false, "http", "/", "Proxied.example.org:8080", "", 200},
		{true, "http", "/", "proxied.example.org", "", 403},
		{false, "http", "/api/v1/df", "[::1]:1", "", 200},
		{false, "http", "/api/v1/df", "foreign.example", "", 403},
		{true, "http", "/metrics", "foreign.example", "", 200},
		{true, "http", "/", "localhost", "", 403},
		{true, "https", "/api/v1/df", "", "", 403},
		{true, "https", "/api/v1/df", "", "viewer/admin", 200},
		{true, "https", "/api/v1/df", "foreign.example", "viewer/admin", 403},
		{true, "https", "/api/v1/df", "", "revoked/admin", 403},
		{true, "https", "/api/v1/df", "", "client/client", 403},
	} {
		s := httptest.NewUnstartedServer(mux)
		s.Config.ConnContext = ConnContext
		if c.far {
			s.Listener = farListener{s.Listener}
		}
		s.Listener = Listen(s.Listener, func() (*pki.Source, error) {
			return pki.Open(dir, pki.Options{Role: pki.Gateway, Name: "gw", Logger: slog.Default(), Hosts: func() []string { return []string{"127.0.0.1"} }})
		}, func(net.Conn) error {
			if c.host == stranger {
				return errors.New("another user")
			}
			return nil
		})
		s.Start()
		config := &tls.Config{RootCAs: x509.NewCertPool()}
		config.RootCAs.AppendCertsFromPEM(authority)
		if c.pair != "" {
			pair, err := tls.LoadX509KeyPair(filepath.Join(out, c.pair+"-cert.pem"), filepath.Join(out, c.pair+"-key.pem"))
			check(nil, err)
			config.Certificates = []tls.Certificate{pair}
		}
		req := &http.Request{URL: &url.URL{Scheme: c.scheme, Host: s.Listener.Addr().String(), Path: c.path}, Host: c.host, Header: http.Header{}}
		answer, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(req)
		check(nil, err)
		answer.Body.Close()
		if answer.StatusCode != c.want {
			t.Errorf("%+v: status %d", c, answer.StatusCode)
		}
		s.Close()
	}
}
