package pki

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// overdue is the remaining lifetime of a certificate whose renewal has failed for a day.
const overdue = serverLife/3 - day

// RenewalHelp says what to do about an Expiry.
const RenewalHelp = "see the server's log: it must reach an MDS, if it has one, and be able to write its --tls-dir; also check its clock"

// Expiry says that a server's certificate has expired or should have been renewed, "" if neither is so.
func Expiry(c *x509.Certificate, now time.Time) string {
	_, what := expiryOf(c, now)
	return what
}

func expiryOf(c *x509.Certificate, now time.Time) (problem.Kind, string) {
	switch end := c.NotAfter.UTC().Format(time.RFC3339); {
	case now.After(c.NotAfter):
		return problem.CertificateExpired, "has expired at " + end
	case c.NotAfter.Sub(now) < overdue && nameIn(c) != (Name{}): // those of other tools may be meant to be short
		return problem.CertificateExpiring, "is not renewed, and expires at " + end
	}
	return "", ""
}

// ExpiryProblem returns the problem of a server whose certificate has expired or should have been renewed, and the zero
// value if neither is so. which names the certificate, such as "of cs2".
func ExpiryProblem(c *x509.Certificate, which string, server problem.Subject, now time.Time) problem.Problem {
	kind, what := expiryOf(c, now)
	if kind == "" {
		return problem.Problem{}
	}
	p := problem.New(kind, server, "the certificate %s %s", which, what).
		Explained("nothing is lost, but NBD clients, browsers and servers of version 0.3.0 refuse an expired certificate", RenewalHelp)
	p.Facts.Until = c.NotAfter.UTC().Format(time.RFC3339)
	if kind == problem.CertificateExpired {
		p = p.From(c.NotAfter)
	}
	return p
}

func unusable(err error) backend.Trouble {
	return backend.TroubleOf(problem.New(problem.CertificateUnusable, problem.Subject{}, "the files in --tls-dir are unusable (%v)", err).
		Explained("the old certificates stay in force with every readable revocation, and the next start would fail", "correct the files, or put the old ones back"), time.Time{})
}

// Troubles says what is wrong with the certificates, for operators. A nil *Source has none.
func (s *Source) Troubles(now time.Time) (all []backend.Trouble) {
	if s == nil {
		return nil
	}
	m := s.current.Load()
	if p := ExpiryProblem(m.own.Leaf, "in "+s.dir, problem.Subject{}, now); p.Kind != "" {
		if m.name == (Name{}) {
			p.Do = "put a new one there"
		}
		all = append(all, backend.Trouble{What: p.Sentence(), Problem: p})
	} else if refused := s.refused.Load(); refused != nil {
		all = append(all, *refused)
	}
	if list := m.outdatedList(now); list != nil {
		p := problem.New(problem.RevocationsOutdated, problem.Subject{}, "the revocation list of %q in %s was due for renewal on %s", list.Issuer.CommonName, s.dir, list.NextUpdate.Format(time.DateOnly))
		p = p.Explained("clients that were revoked since then still get in", "put the current list into "+revokedFile)
		all = append(all, backend.Trouble{What: p.Sentence(), Problem: p})
	}
	return all
}

// Troubles are those of the Source of the links, which must not be nil.
func (k *Links) Troubles(now time.Time) []backend.Trouble { return k.source.Troubles(now) }

// Shown returns the certificate that a server of this cluster presents, or nil. Use it only for reports, because it is
// returned even if it is invalid.
func (k *Links) Shown(ctx context.Context, role Role, address string) (shown *x509.Certificate) {
	if k == nil {
		return nil
	}
	m := k.source.current.Load()
	config := m.dialConfig(role)
	check := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if c := state.PeerCertificates[0]; nameIn(c).Cluster == m.name.Cluster {
			shown = c
		}
		return check(state)
	}
	if conn, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", address); err == nil {
		conn.Close()
	}
	return shown
}

// LockedOut says why the cluster refuses a certificate that Shown has returned, "" if these links know no reason.
func (k *Links) LockedOut(c *x509.Certificate) string {
	switch m := k.source.current.Load(); {
	case m.isRevoked(c):
		return "is revoked"
	case m.knows(c) && m.isLockedOut(c):
		return "is of an authority that was closed to lock a machine out"
	case !m.knows(c) && AuthorityBirth(c).Before(creationTime(m.authorities[len(m.authorities)-1])):
		return "is of an authority that was forgotten"
	}
	return ""
}

// AuthorityBirth returns when the authority was made that has signed c.
func AuthorityBirth(c *x509.Certificate) time.Time {
	name := c.Issuer.CommonName
	ns, _ := strconv.ParseInt(name[strings.LastIndexByte(name, ' ')+1:], 36, 64)
	return time.Unix(0, ns)
}
