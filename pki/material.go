package pki

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// material is the parsed contents of a directory at one moment. It is immutable once it is in force.
type material struct {
	*trust
	sum   string // of the files
	roots *x509.CertPool
	own   tls.Certificate
	name  Name // zero if the authority is not one of ours
	now   func() time.Time
}

func (m *material) setOwn(chain, keys []byte) error {
	shown, err := parseCertificates(chain)
	if err != nil {
		return err
	}
	all := parseKeys(keys)
	leaf := slices.IndexFunc(shown, func(c *x509.Certificate) bool { return keyOf(all, c.PublicKey) != nil })
	if leaf < 0 {
		return whyNoKey(keys)
	}
	shown = leafFirst(shown, leaf)
	key := keyOf(all, shown[0].PublicKey)
	m.own = tls.Certificate{Leaf: shown[0], PrivateKey: key}
	for _, c := range shown {
		m.own.Certificate = append(m.own.Certificate, c.Raw)
	}
	if m.name, err = nameOf(shown[0]); err != nil {
		return err
	}
	m.roots = poolOf(m.authorities)
	if m.name == (Name{}) && m.cluster() == "" { // the authority of the clients need not be the server's
		_, err = shown[0].Verify(x509.VerifyOptions{Roots: poolOf(shown[:1]), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
	} else if _, err = verify(shown, m.authorities, x509.ExtKeyUsageServerAuth); err == nil && shown[0].NotAfter.Sub(shown[0].NotBefore) > clockSlack+briefLife {
		err = checkExpiry(shown[0], m.now()) // only the MDS checks a brief certificate, because a joining machine's clock may be wrong
	}
	if err != nil {
		return fmt.Errorf("%w: check this machine's clock, or get a new certificate (a server of a cluster: with a new token)", err)
	}
	return nil
}

// leafFirst sorts a chain as TLS wants it: each certificate before its issuer.
func leafFirst(rest []*x509.Certificate, leaf int) (sorted []*x509.Certificate) {
	for i := leaf; i >= 0; {
		last := rest[i]
		sorted, rest = append(sorted, last), slices.Delete(rest, i, i+1)
		i = slices.IndexFunc(rest, func(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, last.RawIssuer) })
	}
	return append(sorted, rest...)
}

func whyNoKey(keys []byte) error {
	switch {
	case bytes.Contains(keys, []byte("ENCRYPTED")):
		return errors.New("the key file beside it is encrypted with a passphrase: decrypt it with `openssl pkey -in KEY -out PLAIN-KEY`")
	case !bytes.Contains(keys, []byte("PRIVATE KEY-----")):
		return errors.New("its key file has no key in PEM form: convert DER with `openssl pkey -inform der`, and PKCS #12 with `openssl pkcs12 -nodes`")
	case len(parseKeys(keys)) == 0:
		return errors.New("its key is damaged or of an unsupported type: use RSA (not RSA-PSS), ECDSA with a NIST curve, or Ed25519")
	}
	return errors.New("the key beside it is not its own: put the matching key there (a server of a cluster: join with a new token)")
}

func poolOf(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range certificates {
		pool.AddCert(c)
	}
	return pool
}

// verifyPeer checks a chain of our own authority, and returns it up to an authority that is trusted here.
func (m *material) verifyPeer(shown []*x509.Certificate, usage x509.ExtKeyUsage) ([]*x509.Certificate, error) {
	chain, err := verify(shown, m.authorities, usage)
	if err == nil && m.isLockedOut(shown...) {
		err = errLockedOut
	}
	return chain, cmp.Or(err, checkExpiry(shown[0], m.now()))
}

// checkPeer is verifyPeer for a peer that must have one of these roles.
func (m *material) checkPeer(state tls.ConnectionState, usage x509.ExtKeyUsage, allowed ...Role) error {
	if _, err := m.verifyPeer(state.PeerCertificates, usage); err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
	}
	return m.check(state.PeerCertificates[0], allowed...)
}

// smallKeys keeps the packets of a handshake small, so that they get through a network with a wrong MTU. Post-quantum
// key shares need more than one packet.
var smallKeys = []tls.CurveID{tls.X25519}

// clientConfig leaves the verification of the server to check, because servers are identified by their URI, not by a
// host name.
func clientConfig(check func(tls.ConnectionState) error) *tls.Config {
	return &tls.Config{
		CurvePreferences: smallKeys, MinVersion: tls.VersionTLS13, DynamicRecordSizingDisabled: true,
		InsecureSkipVerify: true, VerifyConnection: check,
	}
}

// dialConfig returns the configuration for connecting to servers of a role.
func (m *material) dialConfig(to Role) *tls.Config {
	config := clientConfig(func(state tls.ConnectionState) error {
		if err := m.check(state.PeerCertificates[0], to); err != nil {
			return err
		}
		_, err := m.verifyPeer(state.PeerCertificates, x509.ExtKeyUsageServerAuth)
		return err
	})
	// Send the certificate even to a server that will refuse it, so that its log says why.
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &m.own, nil }
	return config
}

// serverConfig returns the configuration of a server that admits peers with one of the roles.
func (m *material) serverConfig(version uint16, from []Role) *tls.Config {
	return &tls.Config{
		Certificates:     []tls.Certificate{m.own},
		ClientCAs:        m.roots,
		ClientAuth:       tls.RequireAnyClientCert, // crypto/tls would check the dates
		MinVersion:       version,
		VerifyConnection: func(state tls.ConnectionState) error { return m.checkPeer(state, x509.ExtKeyUsageClientAuth, from...) },
		// A resumed session would skip the certificate, which may have been revoked since.
		SessionTicketsDisabled: true,
		// Use full-size TLS records from the start.
		DynamicRecordSizingDisabled: true,
	}
}

// maxShown keeps a chain below the size that crypto/tls accepts, in bytes. The authority of a lockout can be large.
const maxShown = 200 << 10

// issuerConfig returns the configuration of an MDS for issuerProtocol. Its chain includes the authorities, because a token
// has only the hash of one.
func (m *material) issuerConfig() *tls.Config {
	config := m.serverConfig(tls.VersionTLS13, append([]Role{Admin}, tokenRoles...))
	config.NextProtos, config.ClientAuth = []string{issuerProtocol}, tls.RequestClientCert
	check := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if len(state.PeerCertificates) == 0 {
			return nil
		}
		return check(state)
	}
	size := 0
	for i, a := range m.authorities {
		size += len(a.Raw)
		if i > 0 && size > maxShown {
			break
		}
		config.Certificates[0].Certificate = append(slices.Clip(config.Certificates[0].Certificate), a.Raw)
	}
	return config
}

// check refuses a certificate that is revoked, of another cluster, or without one of the roles. It does not verify the
// signature.
func (m *material) check(peer *x509.Certificate, allowed ...Role) error {
	if m.isRevoked(peer) {
		return fmt.Errorf("the certificate of %q is revoked", peer.Subject.CommonName)
	}
	if m.name == (Name{}) {
		if slices.Equal(allowed, []Role{Client}) {
			return nil
		}
		return errors.New("certificates of other tools do not say who is a server: use a --tls-dir of this program")
	}
	name, err := nameOf(peer)
	switch {
	case err != nil:
		return err
	case name.Cluster != m.name.Cluster:
		return fmt.Errorf("the certificate of %q is of another cluster than this --tls-dir", peer.Subject.CommonName)
	case !slices.Contains(allowed, name.Role):
		return fmt.Errorf("the certificate of %q has the role %s, not one of %v", peer.Subject.CommonName, name.Role, allowed)
	}
	return nil
}

// checkConnected returns an error if a connected client or viewer must be disconnected.
func (m *material) checkConnected(peer *x509.Certificate, allowed ...Role) error {
	if err := m.check(peer, allowed...); err != nil || !m.isLockedOut(peer) {
		return err
	}
	return errLockedOut
}

// checkChains requires at least one verified chain without a revoked intermediate authority.
func (m *material) checkChains(chains [][]*x509.Certificate) error {
	revoked := func(c *x509.Certificate) bool { return !bytes.Equal(c.RawIssuer, c.RawSubject) && m.revokedByIssuer(c) }
	for _, chain := range chains {
		if !slices.ContainsFunc(chain[1:], revoked) {
			return nil
		}
	}
	return errIssuerRevoked
}
