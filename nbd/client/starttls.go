package client

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

// StartTLS encrypts the connection. What was agreed on before is forgotten.
func (h *Handshake) StartTLS(ctx context.Context, config *tls.Config) error {
	if err := h.Option(ctx, OptStartTLS, nil, nil); err != nil {
		return err
	}
	if n := h.r.Buffered(); n > 0 { // a man in the middle may have injected it
		return broken("%d bytes behind the answer to STARTTLS", n)
	}
	defer h.bound(ctx)()
	conn := tls.Client(h.conn, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("TLS: %w", cause(ctx, err))
	}
	h.conn, h.r = conn, bufio.NewReaderSize(conn, readBuffer)
	h.style, h.contexts, h.contextsOf = SimpleReplies, nil, ""
	return nil
}

const maxCertificateFile = 4 << 20

// Credentials reads and checks the certificate of the client, its key, and the authority that it trusts, all in PEM.
func (t Target) Credentials() (chain, key, trusted []byte, err error) {
	dir := t.Certificates
	if dir == "" {
		dir = "/etc/pki/libnbd"
		if home, err := os.UserHomeDir(); err == nil && os.Getuid() != 0 {
			dir = filepath.Join(home, ".pki", "libnbd")
		}
	}
	var failed error
	read := func(name string) []byte {
		text, err := textfile.Read(filepath.Join(dir, name), maxCertificateFile)
		failed = cmp.Or(failed, err)
		return []byte(text)
	}
	chain, key, trusted = read("client-cert.pem"), read("client-key.pem"), read("ca-cert.pem")
	_, err = tls.X509KeyPair(chain, key)
	if err != nil && bytes.Contains(key, []byte("ENCRYPTED")) {
		return nil, nil, nil, fmt.Errorf("%w: client-key.pem in %s is encrypted with a passphrase: decrypt it with `openssl pkey`", backend.ErrInvalid, dir)
	}
	if err = cmp.Or(failed, err); err != nil {
		return nil, nil, nil, fmt.Errorf("%w: the client's certificate: %w: name its directory in the URI (?tls-certificates=DIR)", backend.ErrInvalid, err)
	}
	return chain, key, trusted, nil
}

// encrypt does StartTLS with the target's certificates.
func (t Target) encrypt(ctx context.Context, h *Handshake) error {
	chain, key, trusted, err := t.Credentials()
	if err != nil {
		return err
	}
	own, _ := tls.X509KeyPair(chain, key) // They are checked.
	host, _, err := net.SplitHostPort(t.Address)
	if err != nil {
		return err
	}
	config := &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: x509.NewCertPool(), ServerName: host}
	config.RootCAs.AppendCertsFromPEM(trusted)
	return h.StartTLS(ctx, config)
}
