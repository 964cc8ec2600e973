package pki

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// departureTimeout bounds each of the two rounds in which an MDS asks the others during a departure. Both rounds fit
// into the time that the asker waits.
const departureTimeout = 1500 * time.Millisecond

// departure asks an MDS to revoke all certificates of a machine that leaves the cluster.
type departure struct {
	// Held has certificates of the machine, in PEM. All others that are listed under their names are revoked too.
	Held []byte `json:"held"`
	// KeyErased says that the machine's copy of the authority's key is gone, so the authority stays open.
	KeyErased bool `json:"key_erased,omitempty"`
	// KeepTokens keeps unused tokens valid after a lockout: those that the remaining MDS have made, and those in
	// Tokens.
	KeepTokens bool   `json:"keep_tokens,omitempty"`
	Tokens     []mark `json:"tokens,omitempty"`
}

// LockOut makes one of the MDS revoke all certificates of the machine whose servers have presented those in held. If
// that machine has the authority's key, the authority is replaced too. All unused tokens then become invalid, unless
// the invitation inUse is given. The links must be those of an admin.
func (k *Links) LockOut(ctx context.Context, mds []string, held []*x509.Certificate, inUse *Invitation) error {
	d := departure{Held: encodeCertificates(held...)}
	if inUse != nil {
		d.KeepTokens, d.Tokens = true, []mark{inUse.token.mark()}
	}
	return d.send(ctx, k.source.current.Load(), mds)
}

// Resign makes one of the MDS revoke the certificates in a directory, whose machine leaves the cluster. If the
// directory has the authority's key, the authority is replaced, unless erasesKey says that the caller has just received
// that key and now erases it. Tokens stay valid. Resign returns ErrNoCertificate if the directory has none.
func Resign(ctx context.Context, dir string, mds []string, erasesKey bool) error {
	d := departure{Held: encodeCertificates(heldIn(dir)...), KeyErased: erasesKey, KeepTokens: true, Tokens: tokensIn(dir)}
	var err error
	for _, role := range []Role{MDS, Gateway, Chunkserver, Admin} {
		s := &Source{dir: dir, opts: Options{Role: role}}
		if err = s.load(); err == nil {
			return d.send(ctx, s.current.Load(), mds)
		}
	}
	return err
}

// NameToRevoke returns the name for which Revoke locks out the machine with this directory, "" if it has no certificate.
func NameToRevoke(dir string) string {
	if held := heldIn(dir); len(held) > 0 {
		return nameIn(held[0]).Name
	}
	return ""
}

// heldIn returns the certificates that the servers and commands of a directory show, first that of the MDS.
func heldIn(dir string) (held []*x509.Certificate) {
	for _, role := range []Role{MDS, Chunkserver, Gateway, Admin} {
		text, _, _ := readPair(dir, role)
		if chain, err := parseCertificates(text); err == nil {
			held = append(held, chain[0])
		}
	}
	return held
}

// send asks the MDS one at a time until one succeeds. If two carried out the departure, each would create an authority.
func (d departure) send(ctx context.Context, m *material, mds []string) (err error) {
	for _, address := range mds {
		a, failure := ask(ctx, address, m.dialConfig(MDS), question{Departure: &d, TrustOnly: true})
		if failure == nil && a.Departed {
			return nil
		}
		err = errors.Join(err, cmp.Or(failure, fmt.Errorf("the MDS at %s is of an older release", address)))
	}
	return fmt.Errorf("%w: no MDS has revoked the certificates: %w", backend.ErrUnreachable, cmp.Or(err, errors.New("no other MDS is known")))
}

// depart serves a departure. An MDS or an admin may ask for any machine, and others only for themselves.
func (s *issuer) depart(ctx context.Context, d departure, asker *x509.Certificate) error {
	held, err := parseCertificates(d.Held)
	if err != nil {
		return err
	}
	if role := nameIn(asker).Role; role != MDS && role != Admin {
		held, d.KeyErased = []*x509.Certificate{asker}, true
	}
	s.opts.Logger.Warn("the certificates of a machine are revoked", "name", nameIn(held[0]).Name, "asked_by", nameIn(asker).Name)
	defer waits.Wake(s.news)
	return d.carryOut(ctx, s.dir, held, asker)
}

// errOwnDirectory is not a final refusal, because another MDS may have another directory.
var errOwnDirectory = errors.New("these are the certificates of this MDS's own --tls-dir: do this on the machine of another MDS")

// carryOut revokes certificates in the directory of an MDS, and tells the other MDS at once. An MDS that has not
// heard of a lockout would sign certificates that are refused, and would give its keys to the machine that has left.
// The certificates in kept outlive a lockout even if they are not listed.
func (d departure) carryOut(ctx context.Context, dir string, held []*x509.Certificate, kept ...*x509.Certificate) error {
	isHeld := func(c *x509.Certificate) bool { return indexOfCertificate(held, c) >= 0 }
	own, tokens := heldIn(dir), slices.Concat(d.Tokens, tokensIn(dir))
	if slices.ContainsFunc(own, isHeld) {
		return errOwnDirectory
	}
	asking, cancel := context.WithTimeout(ctx, departureTimeout)
	defer cancel()
	answers, _ := askOthers(asking, dir, question{Own: true}) // an MDS that is down keeps its listed certificate
	for _, a := range answers {
		if isHeld(a.from) {
			continue
		}
		if err := a.store(dir, MDS, nil); err != nil {
			return err
		}
		theirs, _ := parseCertificates(a.Own) // an MDS of release 3 sends none, and its servers sign new ones themselves
		kept, tokens = append(kept, theirs...), append(tokens, a.Tokens...)
	}
	if !d.KeepTokens {
		tokens = nil
	}
	if err := signing(dir, func(t *trust, a *authority) error { return d.revoke(dir, t, a, held, append(kept, own...), tokens) }); err != nil {
		return err
	}
	tellOthers(ctx, dir)
	return nil
}

// revoke writes the revocations, and a lockout if one is needed. The caller has locked the directory.
func (d departure) revoke(dir string, t *trust, a *authority, held, kept []*x509.Certificate, tokens []mark) error {
	listed, err := issuedIn(dir)
	if err != nil {
		return err
	}
	kept = append(kept, listed...)
	signs := false
	for _, c := range held {
		who, isListed := nameIn(c), indexOfCertificate(listed, c) >= 0
		if who.Cluster != t.cluster() || who.Role == authorityRole {
			return fmt.Errorf("%w: %q is no certificate of a machine of this cluster", backend.ErrInvalid, c.Subject.CommonName)
		}
		// Only a machine with the authority's key has certificates that no MDS lists. If the certificate is refused
		// already, an earlier call has locked the machine out.
		signs = signs || (who.Role == MDS || !isListed) && !t.refuses(c)
		t.revoked[firstSerial(c)] = true
		if isListed {
			t.revokeName(who.Name, listed)
		}
	}
	if signs && !d.KeyErased {
		kept = slices.DeleteFunc(kept, func(c *x509.Certificate) bool { return t.refuses(c) })
		if err := t.renew(a, t.lockoutURIs(kept, tokens)); err != nil {
			return err
		}
	}
	return t.save(dir)
}

// revokeName revokes all certificates that a name has got so far, except those of an MDS.
func (t *trust) revokeName(name string, listed []*x509.Certificate) {
	t.revoked[t.generation(name).String()] = true
	for _, c := range listed { // for other tools that read the list
		if who := nameIn(c); who.Name == name && who.Role != MDS {
			t.revoked[firstSerial(c)] = true
		}
	}
}
