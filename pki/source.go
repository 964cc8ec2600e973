package pki

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// refreshEvery is how often a server looks at its files, and asks an MDS for newer ones.
const refreshEvery = 5 * time.Second

// renewalPause is the least time between two renewals that a server asks for because of the dates.
const renewalPause = 10 * time.Minute

// ErrNoCertificate means that the directory has no certificate for the role, and cannot sign one.
var ErrNoCertificate = errors.New("no certificate")

// Options of Open. All but Hosts, Cluster and Now must be set.
type Options struct {
	// Role and Name are the server's.
	Role Role
	Name string
	// Hosts returns the names and addresses by which NBD clients reach the server; nil for none.
	Hosts  func() []string
	Logger *slog.Logger
	// Cluster has the links of a gateway. What they know to be revoked counts for its NBD clients, also
	// if the files do not say so.
	Cluster *Links
	// Now is the time of day by which certificates are signed and tokens expire; time.Now if it is nil.
	Now func() time.Time
	// brief asks for the certificate of Invitation.StoreTemporaryCertificate.
	brief bool
}

func (o Options) now() time.Time {
	if o.Now == nil {
		return time.Now()
	}
	return o.Now()
}

func (o Options) hosts() []string {
	if o.Hosts == nil {
		return nil
	}
	return o.Hosts()
}

// Source has the certificates of a directory, as they are now.
type Source struct {
	dir  string
	opts Options
	// current is never nil.
	current atomic.Pointer[material]

	// member says that the server belongs to a cluster, and so cannot use certificates of other tools.
	member bool
	// refused says why the files are not in force, nil if they are.
	refused atomic.Pointer[backend.Trouble]
	// news has a token when an MDS has changed its files, so that they should be read now.
	news chan struct{}
	// intermediates has the authorities of the chains that NBD clients have shown, by their DER.
	intermediates sync.Map

	// The fields below belong to the goroutine that follows the files, except for sayUnstored.

	// trouble is the last error of the files that was logged.
	trouble string
	// fetched has the sum of the last answer of each MDS.
	fetched map[string]string
	// apart says, for the address of each MDS that has answered, whether it has another directory.
	apart map[string]bool
	// unstored has revoked serial numbers, and unstoredLockouts has lockouts, that the files may lack.
	unstored         map[string]bool
	unstoredLockouts []lockout
	// renewed is when an MDS last gave this server a certificate.
	renewed     time.Time
	sayUnstored rate.Sometimes
}

// Open reads the certificates in a directory. If the directory has the authority's key, Open first signs a certificate
// that is missing or due. It returns ErrNoCertificate if there is none, and backend.ErrInvalid for invalid files.
func Open(dir string, o Options) (*Source, error) {
	s := &Source{dir: dir, opts: o, news: make(chan struct{}, 1), fetched: map[string]string{}, apart: map[string]bool{}, unstored: map[string]bool{}, sayUnstored: rate.Sometimes{Interval: 10 * time.Minute}}
	if err := s.update(); s.current.Load() == nil {
		return nil, err
	}
	s.member = o.Cluster != nil
	return s, nil
}

// ForClients returns the TLS configuration of a server for NBD clients. Each connection uses the certificates that are
// in force when it begins.
func (s *Source) ForClients() *tls.Config {
	return &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		// nbd-client 3.24 speaks nothing newer.
		config := s.current.Load().serverConfig(tls.VersionTLS12, []Role{Client})
		// Let crypto/tls verify too, because its alert tells the client that a certificate has expired.
		config.ClientAuth, config.Time = tls.RequireAndVerifyClientCert, s.current.Load().timeForClients
		// If the request names authorities, GnuTLS 3.7 sends no RSA certificate to Go in TLS 1.3, and no Ed25519 one
		// in TLS 1.2. So it names none of the user's own, and VerifyConnection verifies the chain.
		if s.current.Load().cluster() == "" {
			config.ClientAuth, config.ClientCAs = tls.RequireAnyClientCert, nil
		}
		config.VerifyConnection = func(state tls.ConnectionState) error {
			m := s.current.Load()
			chains, err := state.PeerCertificates[0].Verify(x509.VerifyOptions{
				Roots: m.roots, Intermediates: poolOf(state.PeerCertificates[1:]), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
				CurrentTime: m.timeForClients(),
			})
			if err != nil {
				return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
			}
			if err := m.checkChains(chains); err != nil {
				return err
			}
			s.noteIntermediates(chains)
			return s.CheckClient(state.PeerCertificates[0])
		}
		return config, nil
	}}
}

// CheckClient returns an error if a connected NBD client must be disconnected.
func (s *Source) CheckClient(peer *x509.Certificate) error {
	if k := s.opts.Cluster; k != nil {
		if err := k.source.CheckClient(peer); err != nil {
			return err
		}
	}
	m := s.current.Load()
	return cmp.Or(m.checkConnected(peer, Client), s.checkIssuers(m, peer))
}

// Follow rereads the files regularly until ctx ends. If the directory can sign, it renews the server's certificate in
// time.
func (s *Source) Follow(ctx context.Context) {
	for range waits.NowAndTicks(ctx, refreshEvery) {
		s.refresh()
	}
}

func (s *Source) refresh() {
	before := s.current.Load()
	err := s.update()
	if err != nil {
		s.addRevocations()
	}
	if err != nil && err.Error() != s.trouble {
		s.opts.Logger.Warn("the old certificates stay in force", "directory", s.dir, "error", err)
	}
	if !errors.Is(err, backend.ErrInvalid) {
		s.refused.Store(nil)
	} else if err.Error() == s.trouble { // report only the second time, because somebody may be replacing the files
		s.refused.Store(new(unusable(err)))
	}
	s.trouble = fmt.Sprint(err)
	if m := s.current.Load(); m != before {
		s.opts.Logger.Info("new certificates", "directory", s.dir, "expires", m.own.Leaf.NotAfter.Format(time.DateOnly),
			"authorities", len(m.authorities), "revoked", len(m.revoked))
	}
}

// update puts the files in force, and signs a certificate if one is due. It locks the directory only to write, so a
// process that hangs does not block readers.
func (s *Source) update() error {
	err := s.load()
	if err == nil && !s.due(s.current.Load()) {
		return nil
	}
	if t, _ := loadTrust(s.dir); t == nil || t.signer() == nil {
		return err
	}
	return signing(s.dir, func(t *trust, a *authority) error {
		if s.load() == nil && !s.due(s.current.Load()) { // another process was quicker
			return nil
		}
		if err := s.signOwn(t, a); err != nil {
			return err
		}
		return s.load()
	})
}

// signOwn makes the server's certificate, unless somebody has put one of other tools there.
func (s *Source) signOwn(t *trust, a *authority) error {
	r := request{role: s.opts.Role, name: shortName(s.opts.Name), hosts: s.opts.hosts(), life: serverLife}
	name, _ := certificateFiles(s.opts.Role)
	text, err := readFile(filepath.Join(s.dir, name))
	if err != nil {
		return err
	}
	if old, err := parseCertificates(text); err == nil {
		if nameIn(old[0]) == (Name{}) {
			return nil
		}
		if !t.isRevokedAdmin(old[0]) {
			r = renewalOf(old[0], r.hosts)
		}
	}
	if r.role == Admin {
		r.life = ClientLife
		if r.first == "" { // it expires, and must outlast an MDS whose clock is ahead
			r.serial = t.newSerial(r.name)
		}
	}
	c, err := a.issueInto(s.dir, r, s.opts.now())
	if err != nil || r.role != MDS && !isListed(s.dir, c) {
		return err
	}
	return remember(s.dir, t, c) // so that other MDS know whether this machine has renewed
}

// isRevokedAdmin reports whether c is a revoked admin certificate, which a directory that can sign replaces. The
// revocation is meant for copies of it, because the holder of the authority's key cannot be locked out this way.
func (t *trust) isRevokedAdmin(c *x509.Certificate) bool {
	return nameIn(c).Role == Admin && t.isRevoked(c)
}

// due reports whether the server needs a new certificate: it is old, is not from the newest authority, is a revoked
// admin's, or lacks one of the server's hosts.
func (s *Source) due(m *material) bool {
	own := m.own.Leaf
	// If this machine's clock is wrong, every new certificate looks outdated too, so renewals are spaced out.
	outdated := isOutdated(own, s.opts.now()) && (s.renewed.IsZero() || time.Since(s.renewed) > renewalPause)
	return outdated || !m.isCurrent(own) || m.isRevokedAdmin(own) || slices.ContainsFunc(s.opts.hosts(), func(host string) bool {
		return own.VerifyHostname(host) != nil && !slices.Contains(own.DNSNames, host)
	})
}

// load reads the files, and puts them in force if they are new and good.
func (s *Source) load() error {
	files, err := readTrustFiles(s.dir)
	if err != nil {
		return err
	}
	chain, keys, err := readPair(s.dir, s.opts.Role)
	if err != nil {
		return err
	}
	m := &material{sum: sumOf(files.Authorities, files.Revoked, files.Keys, chain), now: s.opts.now}
	if now := s.current.Load(); now != nil && now.sum == m.sum {
		return nil
	}
	if all, err := parseCertificates(files.Authorities); err == nil && s.member && nameIn(all[0]) == (Name{}) {
		return fmt.Errorf("%w: %s has an authority of other tools, which a cluster cannot use: put the old files back, or empty it and join again", backend.ErrInvalid, s.dir)
	}
	if m.trust, err = files.parse(s.dir); err != nil {
		return err
	}
	maps.Copy(m.revoked, s.unstored)
	m.lockouts = append(m.lockouts, s.unstoredLockouts...)
	if err := m.setOwn(chain, keys); err != nil {
		name, _ := certificateFiles(s.opts.Role)
		return fmt.Errorf("%w: %s: %w", backend.ErrInvalid, filepath.Join(s.dir, name), err)
	}
	if now := s.current.Load(); s.member && now.name.Cluster != m.name.Cluster {
		return fmt.Errorf("%w: %s has the authority of another cluster now: put the old files back", backend.ErrInvalid, s.dir)
	}
	s.current.Store(m)
	return nil
}

func sumOf(texts ...[]byte) string {
	h := sha256.New()
	for _, text := range texts {
		fmt.Fprintf(h, "%d\n%s", len(text), text)
	}
	return fmt.Sprintf("%x", h.Sum(nil))
}
