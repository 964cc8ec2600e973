package pki

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/internal/each"
)

// A machine that ran an MDS has the keys of the authorities, so revoking its certificates does not keep it out: it can
// sign new ones. Revoking these authorities would lock out everybody else too, such as virtual machines that never load
// a new certificate.
//
// So a lockout creates a new authority, whose own certificate lists the authorities that are closed from now on, and
// exactly those of their certificates that still count. Everything else that a closed authority has signed, or will
// sign, is refused. The other servers authenticate with their kept certificates, and so get certificates of the new
// authority; the other MDS also get its key.
//
// The new authority's certificate grows by markSize bytes for each kept certificate. The key for grants is not
// replaced, but a grant is useless without a certificate.

// The schemes of the URIs in which an authority has the three lists of its lockout. Each list is a row of marks.
const (
	closedScheme = "curve-closed"
	keptScheme   = "curve-kept"
	tokensScheme = "curve-tokens"
)

// mark stands for a certificate or a token: the first 96 bits of its hash, in markSize characters.
type mark string

const markSize = 16

func markOf(data []byte) mark {
	hash := sha256.Sum256(data)
	return mark(base64.RawURLEncoding.EncodeToString(hash[:])[:markSize])
}

func markOfCertificate(c *x509.Certificate) mark { return markOf(c.Raw) }

func uriOfMarks(scheme string, marks []mark) *url.URL {
	var row strings.Builder
	for _, m := range slices.Compact(slices.Sorted(slices.Values(marks))) {
		if len(m) == markSize && strings.Trim(string(m), base64Letters) == "" { // another machine may have sent it
			row.WriteString(string(m))
		}
	}
	return &url.URL{Scheme: scheme, Opaque: row.String()}
}

const base64Letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

// marksIn returns one list of an authority, which is empty unless a lockout has made that authority.
func marksIn(authority *x509.Certificate, scheme string) map[mark]bool {
	marks := map[mark]bool{}
	for _, u := range authority.URIs {
		for row := u.Opaque; u.Scheme == scheme && len(row) >= markSize; row = row[markSize:] {
			marks[mark(row[:markSize])] = true
		}
	}
	return marks
}

// lockoutURIs returns the lists for the authority that closes all present ones.
func (t *trust) lockoutURIs(kept []*x509.Certificate, tokens []mark) []*url.URL {
	uris := []*url.URL{
		uriOfMarks(closedScheme, each.Map(t.authorities, markOfCertificate)),
		uriOfMarks(keptScheme, each.Map(kept, markOfCertificate)),
		uriOfMarks(tokensScheme, tokens),
	}
	return slices.DeleteFunc(uris, func(u *url.URL) bool { return u.Opaque == "" })
}

func isOfLockout(u *url.URL) bool {
	return u.Scheme == closedScheme || u.Scheme == keptScheme || u.Scheme == tokensScheme
}

// lockout is what one authority has closed.
type lockout struct {
	// open has the trusted authorities that the lockout has not closed. kept has the certificates of closed authorities
	// that still count.
	open []*x509.Certificate
	kept map[mark]bool
}

func lockoutsOf(authorities []*x509.Certificate) (all []lockout) {
	for _, a := range authorities {
		if closed := marksIn(a, closedScheme); len(closed) > 0 {
			open := slices.DeleteFunc(slices.Clone(authorities), func(other *x509.Certificate) bool { return closed[markOfCertificate(other)] })
			all = append(all, lockout{open, marksIn(a, keptScheme)})
		}
	}
	return all
}

var errLockedOut = errors.New("the authority that has signed the certificate was closed when a machine with its key was locked out")

// isLockedOut reports whether a lockout refuses a certificate, which may be followed by bridges.
func (t *trust) isLockedOut(shown ...*x509.Certificate) bool {
	return slices.ContainsFunc(t.lockouts, func(l lockout) bool {
		if l.kept[markOfCertificate(shown[0])] {
			return false
		}
		_, err := verify(shown, l.open, x509.ExtKeyUsageAny)
		return err != nil
	})
}

// refuses reports whether a certificate, which may be followed by bridges, is revoked or locked out.
func (t *trust) refuses(shown ...*x509.Certificate) bool {
	return t.isRevoked(shown[0]) || t.isLockedOut(shown...)
}
