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

// ErrNoCertificate: the directory has none for the role, and cannot make one.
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
	// brief asks for the certificate of Invitation.Visit.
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

	// member: the server belongs to a cluster, and cannot do with certificates of other tools.
	member bool
	// refused says why the files are not in force, nil if they are.
	refused atomic.Pointer[backend.Trouble]
	// news has a token when an MDS has changed its files, so that they should be read now.
	news chan struct{}
	// intermediates has the authorities of the chains that NBD clients have shown, by their DER.
	intermediates sync.Map

	// The goroutine that follows the files has the rest.

	// trouble is what was last logged to be wrong with them.
	trouble string
	// fetched has the sum of the last answer of each MDS.
	fetched map[string]string
	// apart has the addresses of MDS that were seen to have another directory.
	apart map[string]bool
	// unstored has revoked serial numbers, and unstoredLockouts has lockouts, that the files may lack.
	unstored         map[string]bool
	unstoredLockouts []lockout
	// renewed is when an MDS last gave this server a certificate.
	renewed     time.Time
	sayUnstored rate.Sometimes
}

// Open reads the certificates in a directory. If that has the key of the authority, it makes those that
// are missing or due. ErrNoCertificate, backend.ErrInvalid.
func Open(dir string, o Options) (*Source, error) {
	s := &Source{dir: dir, opts: o, news: make(chan struct{}, 1), fetched: map[string]string{}, apart: map[string]bool{}, unstored: map[string]bool{}, sayUnstored: rate.Sometimes{Interval: 10 * time.Minute}}
	if err := s.update(); s.current.Load() == nil {
		return nil, err
	}
	s.member = o.Cluster != nil
	return s, nil
}

// ForClients is for a server of NBD clients. Each connection gets what is in force when it begins.
func (s *Source) ForClients() *tls.Config {
	return &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		// nbd-client 3.24 speaks nothing newer.
		config := s.current.Load().accepts(tls.VersionTLS12, []Role{Client})
		config.ClientAuth, config.Time = tls.RequireAndVerifyClientCert, s.current.Load().timeForClients // whose alert says "expired"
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

// CheckClient says whether an NBD client that is connected may stay.
func (s *Source) CheckClient(peer *x509.Certificate) error {
	if k := s.opts.Cluster; k != nil {
		if err := k.source.CheckClient(peer); err != nil {
			return err
		}
	}
	m := s.current.Load()
	return cmp.Or(m.checkConnected(peer, Client), s.checkIssuers(m, peer))
}

// Follow looks at the files again and again until ctx ends, and renews the server's certificate
// in time if the directory can sign.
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
	} else if err.Error() == s.trouble { // not at once: somebody may be replacing them
		s.refused.Store(new(unusable(err)))
	}
	s.trouble = fmt.Sprint(err)
	if m := s.current.Load(); m != before {
		s.opts.Logger.Info("new certificates", "directory", s.dir, "expires", m.own.Leaf.NotAfter.Format(time.DateOnly),
			"authorities", len(m.authorities), "revoked", len(m.revoked))
	}
}

// update puts the files in force. It locks them only to write, so a process that hangs holds up no other.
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

// isRevokedAdmin says whether c is to be replaced where the directory can sign. Its revocation is meant for
// copies: who has the authority's key cannot be locked out.
func (t *trust) isRevokedAdmin(c *x509.Certificate) bool {
	return nameIn(c).Role == Admin && t.isRevoked(c)
}

// due says that the server needs a new certificate: it gets old, is not of the newest authority, or does
// not say where the server is.
func (s *Source) due(m *material) bool {
	own := m.own.Leaf
	// If this machine's clock is wrong, no certificate of an MDS will look better.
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
