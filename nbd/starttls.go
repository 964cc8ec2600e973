package nbd

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"time"
)

// Encryption is how the clients of a listener may or must encrypt.
type Encryption struct {
	// TLS is the server's side.
	TLS *tls.Config
	// Check, if not nil, is called every second with the certificate of each connected client. An error ends the
	// connection.
	Check func(*x509.Certificate) error
	// Access says which volumes a client may use, by the name in its certificate; nil for all.
	Access Access
	// Required refuses everything to clients that do not encrypt.
	Required bool
}

// encrypted is a listener with Encryption.
type encrypted struct {
	net.Listener
	Encryption
}

// WithTLS returns a listener for Serve whose clients may encrypt.
func WithTLS(l net.Listener, e Encryption) net.Listener { return encrypted{l, e} }

// encryption is that of the client's listener; TLS is nil if there is none.
func (c *conn) encryption() Encryption {
	l, _ := c.Listener().(encrypted)
	return l.Encryption
}

// tooPlain reports whether an option must be refused because the client has not started TLS yet.
func (n *negotiation) tooPlain(option uint32) bool {
	return n.encryption().Required && !n.sealed && option != optStartTLS && option != optAbort
}

// startTLS answers OPT_STARTTLS.
func (n *negotiation) startTLS(data []byte) error {
	config := n.encryption().TLS
	switch {
	case config == nil:
		return n.reply(optStartTLS, repErrUnsupported, "this server does not offer TLS")
	case n.sealed:
		return n.reply(optStartTLS, repErrInvalid, "this connection uses TLS already")
	case len(data) != 0:
		return n.reply(optStartTLS, repErrInvalid, "STARTTLS takes no data, got %d bytes", len(data))
	}
	if err := n.reply(optStartTLS, repAck, ""); err != nil {
		return err
	}
	n.await(n.server.opts.HandshakeTimeout)
	state, err := n.StartTLS(config)
	if err != nil {
		return fmt.Errorf("STARTTLS: %w", err)
	}
	n.Heard()
	n.sealed = true
	// A man in the middle may have injected options in clear text, so the negotiation starts again (CVE-2021-3716).
	n.format, n.selected, n.metaExport = format{}, nil, ""
	if len(state.PeerCertificates) > 0 {
		n.client = state.PeerCertificates[0].Subject.CommonName
		n.certificate.Store(state.PeerCertificates[0])
		if left := time.Until(state.PeerCertificates[0].NotAfter); left < expiresSoon {
			n.server.log.Warn("a client's certificate expires soon", "client", n.client, "remote", n.Remote(), "in", left.Round(time.Hour))
		}
	}
	return nil
}

// Check implements stream.Client. It also disconnects a client whose certificate is revoked, or that may no longer use
// its volume.
func (c *conn) Check(clock int64) {
	c.Conn.Check(clock)
	if err := c.checkPermission(); err != nil {
		c.Cut(err.Error())
	}
	certificate, check := c.certificate.Load(), c.encryption().Check
	if certificate == nil || check == nil {
		return
	}
	if err := check(certificate); err != nil {
		c.Cut(err.Error())
	}
}

// expiresSoon leaves time to give a client another certificate.
const expiresSoon = 30 * 24 * time.Hour
