package pki

import (
	"context"
	"crypto"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// joinPause is between two tries to join.
	joinPause = 200 * time.Millisecond
	// rejoinTimeout bounds the tries of a server that has a certificate.
	rejoinTimeout = 30 * time.Second
)

// join uses a token to get a certificate from the MDS at one of the addresses, and tries until one answers. The token
// may stay in a unit file, so join keeps an existing certificate unless the MDS refuses it. It returns
// backend.ErrInvalid for an unsuitable token, and backend.ErrDenied if the MDS refuses the token.
func join(ctx context.Context, dir, text string, addresses []string, o Options) error {
	if _, err := ParseInvitation(text); err == nil {
		return fmt.Errorf("%w: that token is for `curve-nbd cluster join`: a single server needs one of `curve-nbd token create --role %s`", backend.ErrInvalid, o.Role)
	}
	t, err := parseToken(text)
	if err != nil {
		return err
	}
	if t.role() != o.Role {
		return fmt.Errorf("%w: the token is for the role %s: make one with --role %s", backend.ErrInvalid, t.role(), o.Role)
	}
	if err := t.checkDir(dir); err != nil {
		return err
	}
	s, err := Open(dir, o)
	if err != nil {
		return t.redeem(ctx, dir, addresses, o)
	}
	if m := s.current.Load(); !t.replaces(ctx, m, addresses) {
		o.Logger.Info("the token is not needed: there is a certificate, and no MDS has refused it", "name", m.name.Name, "directory", dir)
		return nil
	}
	// The fault may be that of one MDS, which must not keep the server from starting.
	ctx, cancel := context.WithTimeout(ctx, rejoinTimeout)
	defer cancel()
	if err := t.redeem(ctx, dir, addresses, o); err != nil {
		o.Logger.Warn("an MDS refuses this server's certificate, and the token gets no other", "error", err)
	}
	return nil
}

// checkDir refuses a directory of another cluster.
func (t token) checkDir(dir string) error {
	if known, err := loadTrust(dir); err == nil && known.cluster() != t.cluster() {
		return fmt.Errorf("%w: %s has the certificates of another cluster than the token: remove it, or give another --tls-dir", backend.ErrInvalid, dir)
	} else if err != nil && !errors.Is(err, ErrNoCertificate) {
		return err
	}
	return nil
}

// replaces reports whether the token should replace the certificate of m: the token is a new one, and the first MDS to
// answer refuses the certificate. It must ask, because a server that is locked out receives no revocations.
func (t token) replaces(ctx context.Context, m *material, addresses []string) bool {
	if strings.HasSuffix(m.name.Name, t.suffix()) || time.Since(time.Unix(t.Expires, 0)) > clockSlack {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	var asking sync.WaitGroup
	var refused atomic.Bool
	for _, address := range addresses {
		asking.Go(func() {
			config := m.dialConfig(MDS)
			config.VerifyConnection = t.checkMDS // m may not know the present authority
			if _, err := ask(ctx, address, config, question{TrustOnly: true}); err == nil || isAlert(err) {
				refused.CompareAndSwap(false, err != nil)
				cancel()
			}
		})
	}
	asking.Wait()
	return refused.Load()
}

// suffix is appended to the name of the machine that joins with the token, so that it cannot take another machine's
// name.
func (t token) suffix() string { return fmt.Sprintf("-%.8s", t.id()) }

// redeem gets a certificate for the token, and stores it.
func (t token) redeem(ctx context.Context, dir string, addresses []string, o Options) error {
	if err := checkWritable(dir); err != nil {
		return err
	}
	q := question{Token: t.text(), Name: o.Name, Hosts: o.hosts(), Role: o.Role, Brief: o.brief}
	key, err := q.newKey()
	if err != nil {
		return err
	}
	config := clientConfig(t.checkMDS)
	say := rate.Sometimes{Interval: 10 * time.Second}
	for try := 0; ; try++ {
		a, err := ask(ctx, addresses[try%len(addresses)], config, q)
		if a.Leader != "" {
			a, err = ask(ctx, a.Leader, config, q)
		}
		switch {
		case err == nil:
			return a.store(dir, o.Role, key)
		case errors.Is(err, backend.ErrDenied):
			return err
		}
		say.Do(func() { o.Logger.Warn("waiting for an MDS that takes the token", "error", err) })
		if !waits.Sleep(ctx, joinPause) {
			return fmt.Errorf("%w: %w: %w", backend.ErrUnreachable, err, ctx.Err())
		}
	}
}

// checkWritable fails for a directory that could not keep the certificate, so that the token is not used up.
func checkWritable(dir string) error {
	return locked(dir, func() error {
		probe := filepath.Join(dir, ".probe")
		defer os.Remove(probe)
		return writeFile(probe, make([]byte, maxJoin))
	})
}

// checkMDS refuses a server that is no MDS of the token's authority, before it gets to see the token.
func (t token) checkMDS(state tls.ConnectionState) error {
	shown := state.PeerCertificates
	i := slices.IndexFunc(shown, func(c *x509.Certificate) bool { return sha256.Sum256(c.Raw) == t.Authority })
	switch who := nameIn(shown[0]); {
	case who.Role != MDS || who.Cluster != t.cluster():
		return fmt.Errorf("%w: that is no MDS of the cluster that has made the token", backend.ErrDenied)
	case i < 0:
		return errors.New("it does not know the authority of the token: if `cert renew` has replaced that, make another token")
	}
	_, err := verify(shown, shown[i:i+1], x509.ExtKeyUsageServerAuth)
	return err
}

// newKey generates a key, and makes the question ask for its certificate.
func (q *question) newKey() (crypto.Signer, error) {
	key, err := newKey()
	if err == nil {
		q.Key, err = x509.MarshalPKIXPublicKey(key.Public())
	}
	return key, err
}

// refusal is a final refusal by an MDS, with its message.
type refusal string

func (r refusal) Error() string { return string(r) }
func (refusal) Unwrap() error   { return backend.ErrDenied }

func ask(ctx context.Context, address string, config *tls.Config, q question) (a answer, err error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	config.NextProtos = []string{issuerProtocol}
	conn, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", address)
	if err == nil {
		context.AfterFunc(ctx, func() { conn.Close() })
		a.from = conn.(*tls.Conn).ConnectionState().PeerCertificates[0]
		err = json.NewEncoder(conn).Encode(q)
	}
	if err == nil {
		err = json.NewDecoder(io.LimitReader(conn, maxAnswer)).Decode(&a)
	}
	switch {
	case err != nil:
		err = explain(err)
	case a.Again:
		err = errors.New(a.Error)
	case a.Error != "":
		err = refusal(a.Error)
	default:
		return a, nil
	}
	return a, fmt.Errorf("the MDS at %s: %w", address, err)
}

// store merges the answer of an MDS into a directory. key is the private key for which the question asked a
// certificate, or nil.
func (a answer) store(dir string, role Role, key crypto.Signer) error {
	if a.Trust == nil {
		return nil
	}
	theirs, err := a.Trust.parse("the answer of the MDS")
	if err != nil {
		return err
	}
	return locked(dir, func() error {
		t, err := loadTrust(dir)
		if errors.Is(err, ErrNoCertificate) {
			t, err = theirs, nil
		} else if err == nil {
			err = t.merge(theirs)
		}
		if err == nil {
			err = t.save(dir)
		}
		if err == nil && key != nil {
			err = writePair(dir, role, a.Certificate, key)
		}
		if err != nil || len(a.Issued) == 0 {
			return err
		}
		issued, err := unlisted(dir, a.Issued)
		return errors.Join(err, remember(dir, t, issued...))
	})
}

// fetch brings the directory up to date. An MDS asks all others, as each may have signed or revoked
// something. Other servers ask any one, unless they share their directory with an MDS.
func (s *Source) fetch(ctx context.Context, addresses []string) (err error) {
	if s.opts.Role != MDS && s.current.Load().signer() != nil {
		return nil
	}
	for _, i := range rand.Perm(len(addresses)) {
		failure := s.fetchFrom(ctx, addresses[i])
		if failure == nil && s.opts.Role != MDS {
			return nil
		}
		err = errors.Join(err, failure)
	}
	if s.opts.Role == MDS {
		err = errors.Join(err, s.noteOthers(addresses))
	}
	return err
}

func (s *Source) fetchFrom(ctx context.Context, address string) (err error) {
	m := s.current.Load()
	q := question{Known: s.fetched[address]}
	var key crypto.Signer
	if m.signer() == nil && s.due(m) {
		q = question{Hosts: s.opts.hosts()}
		if key, err = q.newKey(); err != nil {
			return err
		}
	}
	if len(m.lists) > 0 {
		q.Revoked = m.lists[0].Raw
	}
	a, err := ask(ctx, address, m.dialConfig(MDS), q)
	if err != nil {
		return err
	}
	if err := a.store(s.dir, s.opts.Role, key); err != nil {
		s.keepInMemory(a.Trust, err)
		return err
	}
	s.unstoredLockouts = nil
	if key != nil {
		s.renewed = time.Now()
	}
	s.fetched[address], s.apart[address] = a.Sum, firstSerial(a.from) != firstSerial(m.own.Leaf)
	return nil
}

// keepInMemory puts revocations in force that could not be stored.
func (s *Source) keepInMemory(files *trustFiles, why error) {
	s.sayUnstored.Do(func() {
		s.opts.Logger.Error("cannot store what the MDS sends: revocations count, but the certificate cannot be renewed", "directory", s.dir, "error", why)
	})
	s.enforceRevocations(files)
}

// enforceRevocations puts the revocations and lockouts of an MDS in force, even if the directory can be neither read nor written.
func (s *Source) enforceRevocations(files *trustFiles) {
	theirs, err := files.parse(s.dir)
	if err != nil {
		return
	}
	maps.Copy(s.unstored, theirs.revoked)
	m := *s.current.Load()
	t := *m.trust
	maps.Copy(theirs.revoked, t.revoked)
	s.unstoredLockouts = theirs.lockouts
	t.revoked, t.lockouts, m.trust = theirs.revoked, append(lockoutsOf(t.authorities), theirs.lockouts...), &t
	s.current.Store(&m)
}
