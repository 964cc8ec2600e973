package pki

import (
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
)

// A wrong clock must lock no server out, and must leave no certificate behind that does. So the dates in the
// certificates of our own authority count for less than X.509 says:
//
//   - No server refuses another's certificate for being too new. Its signature shows that it exists.
//   - The end of a server's certificate only says when to renew it. Its holder can renew it for ever, so an expiry
//     would keep out a machine that was switched off or has a wrong clock, but no thief. Revocation does that.
//   - The certificates of clients, admins and viewers do expire, but they begin in the past.
//
// QEMU, browsers and servers of release 3 do check all dates, so a renewal also covers the time of the certificate
// that it replaces. Whichever of the two clocks was wrong, the new certificate is then valid.

// earliest is a time before which a clock counts as never set.
var earliest = backend.EarliestTime()

func earlier(a, b time.Time) time.Time { return slices.MinFunc([]time.Time{a, b}, time.Time.Compare) }
func later(a, b time.Time) time.Time   { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

// validity returns the dates of a certificate that is signed now.
func (a *authority) validity(r request, now time.Time) (from, until time.Time) {
	from, until = now.Add(-clockSlack), now.Add(r.life)
	if now.Before(earliest) {
		until = later(earliest, creationTime(a.certificate)).Add(r.life)
	}
	if !slices.Contains(tokenRoles, r.role) && r.life != briefLife {
		from = earlier(from, earliest)
	}
	if old := r.replaces; old != nil {
		from = earlier(from, old.NotAfter.Add(-r.life-clockSlack))
		if now.Before(old.NotBefore) {
			until = later(until, old.NotAfter)
		}
	}
	return from, earlier(until, a.certificate.NotAfter)
}

// isOutdated reports whether a certificate should be renewed because of its dates.
func isOutdated(c *x509.Certificate, now time.Time) bool {
	return c.NotAfter.Sub(now) < serverLife/3 || now.Before(c.NotBefore)
}

// checkExpiry refuses the expired certificate of a client, an admin or a viewer.
func checkExpiry(c *x509.Certificate, now time.Time) error {
	if slices.Contains(tokenRoles, nameIn(c).Role) || !now.After(c.NotAfter) {
		return nil
	}
	return x509.CertificateInvalidError{Cert: c, Reason: x509.Expired, Detail: fmt.Sprintf("current time %s is after %s",
		now.UTC().Format(time.RFC3339), c.NotAfter.UTC().Format(time.RFC3339))}
}

// timeForClients returns the time against which the certificates of NBD clients and browsers are checked. If the clock
// was never set, that is the time at which this server's own certificate is due for renewal, the latest at which it can
// have run.
func (m *material) timeForClients() time.Time {
	if now := m.now(); !now.Before(earliest) || !now.Before(m.authorities[0].NotBefore) {
		return now
	}
	return earlier(m.own.Leaf.NotAfter.Add(-serverLife/3), m.authorities[0].NotAfter)
}

// undated returns a copy that package x509 considers valid at any time. The signed bytes stay as they are.
func undated(c *x509.Certificate) *x509.Certificate {
	always := *c
	always.NotBefore, always.NotAfter = time.Time{}, time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)
	return &always
}

// verify checks the signatures of what a peer presents: its certificate, followed by bridges. It ignores all dates, and
// returns the shortest chain from the certificate to one of the authorities.
func verify(shown, authorities []*x509.Certificate, usage x509.ExtKeyUsage) ([]*x509.Certificate, error) {
	chains, err := undated(shown[0]).Verify(x509.VerifyOptions{
		Roots: poolOf(each.Map(authorities, undated)), Intermediates: poolOf(each.Map(shown[1:], undated)), KeyUsages: []x509.ExtKeyUsage{usage},
	})
	if err != nil {
		return nil, err
	}
	chain := slices.MinFunc(chains, func(a, b []*x509.Certificate) int { return len(a) - len(b) })
	chain[0] = shown[0]
	return chain, nil
}
