package nbd_test

import (
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/pki"
)

// tlsMode is what a server under test does about TLS.
type tlsMode int

const (
	tlsOff tlsMode = iota
	tlsOffered
	tlsRequired
)

// offerTLS has the clients of a listener encrypt, and makes a certificate for one.
func (tg *target) offerTLS(t testing.TB, l net.Listener, s setup) net.Listener {
	t.Helper()
	if s.tls == tlsOff {
		return l
	}
	dir := t.TempDir()
	if _, err := pki.Found(dir); err != nil {
		t.Fatal(err)
	}
	source, err := pki.Open(dir, pki.Options{
		Role: pki.Gateway, Name: "gw1", Logger: slog.New(slog.DiscardHandler),
		Hosts: func() []string { return []string{"localhost", "127.0.0.1"} },
	})
	must(t, err)
	tg.certificates = filepath.Join(dir, "for-vm1")
	_, err = pki.IssueClient(dir, "vm1", tg.certificates, pki.ClientLife)
	must(t, err)
	return nbd.WithTLS(l, nbd.Encryption{TLS: source.ForClients(), Check: s.check, Access: s.access, Required: s.tls == tlsRequired})
}

// clientTLS is for a client that has such a directory.
func clientTLS(t testing.TB, dir string) *tls.Config {
	t.Helper()
	own, err := tls.LoadX509KeyPair(filepath.Join(dir, "client-cert.pem"), filepath.Join(dir, "client-key.pem"))
	must(t, err)
	trusted, err := os.ReadFile(filepath.Join(dir, "ca-cert.pem"))
	must(t, err)
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM(trusted)
	return &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: authorities, ServerName: "localhost"}
}
