package pki

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
)

// trustFiles are the files that all machines of a cluster have in common, in PEM. Only MDS have Keys.
type trustFiles struct {
	Authorities []byte `json:"authorities"`
	Bridges     []byte `json:"bridges,omitempty"`
	Revoked     []byte `json:"revoked,omitempty"`
	Keys        []byte `json:"keys,omitempty"`
}

type namedText struct {
	name string
	text *[]byte
}

// inOrder lists the files so that none needs a later one: a crash may come between two writes.
func (f *trustFiles) inOrder() []namedText {
	return []namedText{{authorityKeyFile, &f.Keys}, {bridgeFile, &f.Bridges}, {authorityFile, &f.Authorities}, {revokedFile, &f.Revoked}}
}

// readTrustFiles needs no lock, because it reads the files in the reverse order of writing.
func readTrustFiles(dir string) (f trustFiles, err error) {
	for _, file := range slices.Backward(f.inOrder()) {
		if *file.text, err = readFile(filepath.Join(dir, file.name)); err != nil {
			return f, err
		}
	}
	return f, nil
}

// write replaces the files that differ. The caller has locked the directory.
func (f trustFiles) write(dir string) error {
	for _, file := range f.inOrder() {
		path := filepath.Join(dir, file.name)
		old, err := readFile(path)
		if err == nil && !bytes.Equal(old, *file.text) {
			err = writeFile(path, *file.text)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// trust says whose certificates count. It only grows, because an authority is removed by revoking it. So two states can
// be merged in any order, and an old state undoes nothing.
type trust struct {
	// authorities has the newest first.
	authorities []*x509.Certificate
	// bridges are the certificates of authorities, signed by their predecessors. With a bridge, a peer that knows only
	// the old authority accepts certificates of the new one.
	bridges []*x509.Certificate
	// revoked has serial numbers, and lists has the signed lists that they are from.
	revoked map[string]bool
	lists   []*x509.RevocationList
	keys    []crypto.Signer
	// lockouts are those of the authorities as they were read.
	lockouts []lockout
}

// loadTrust returns ErrNoCertificate for an empty directory.
func loadTrust(dir string) (*trust, error) {
	f, err := readTrustFiles(dir)
	if err != nil {
		return nil, err
	}
	return f.parse(dir)
}

// parse parses the files. dir is used only in error messages.
func (f trustFiles) parse(dir string) (t *trust, err error) {
	if f.Authorities == nil {
		return nil, fmt.Errorf("%w: %s has no %s", ErrNoCertificate, dir, authorityFile)
	}
	t = &trust{revoked: map[string]bool{}, keys: parseKeys(f.Keys)}
	if t.authorities, err = parseCertificates(f.Authorities); err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(dir, authorityFile), err)
	}
	t.lockouts = lockoutsOf(t.authorities)
	if len(f.Bridges) > 0 {
		if t.bridges, err = parseCertificates(f.Bridges); err != nil {
			return nil, fmt.Errorf("%s: %w", filepath.Join(dir, bridgeFile), err)
		}
	}
	if f.Revoked != nil {
		lists, err := parseRevocations(f.Revoked, t.authorities)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", filepath.Join(dir, revokedFile), err)
		}
		for _, list := range lists {
			t.add(list)
		}
	}
	return t, nil
}

func (t *trust) add(list *x509.RevocationList) {
	t.lists = append(t.lists, list)
	for _, entry := range list.RevokedCertificateEntries {
		t.revoked[entry.SerialNumber.String()] = true
	}
}

// cluster is "" if other tools have made the authority.
func (t *trust) cluster() string { return nameIn(t.authorities[0]).Cluster }

// signer returns the newest authority, or nil if its key is not here or other tools have made it.
func (t *trust) signer() *authority {
	key := keyOf(t.keys, t.authorities[0].PublicKey)
	if key == nil || t.cluster() == "" {
		return nil
	}
	return &authority{certificate: t.authorities[0], key: key, cluster: t.cluster(), bridges: t.bridges}
}

// knows reports whether a trusted authority has signed c, and isCurrent whether the newest has.
func (t *trust) knows(c *x509.Certificate) bool {
	return slices.ContainsFunc(t.authorities, func(a *x509.Certificate) bool { return bytes.Equal(c.RawIssuer, a.RawSubject) })
}

func (t *trust) isCurrent(c *x509.Certificate) bool {
	return bytes.Equal(c.RawIssuer, t.authorities[0].RawSubject)
}

func (t *trust) isRevoked(c *x509.Certificate) bool {
	if t.cluster() == "" {
		return t.revokedByIssuer(c)
	}
	serial := firstSerial(c)
	return t.revoked[serial] || t.revoked[generationOf(serial)]
}

// merge adds what other knows.
func (t *trust) merge(other *trust) error {
	if t.cluster() != other.cluster() {
		return fmt.Errorf("%w: the certificates are of another cluster", backend.ErrInvalid)
	}
	t.authorities = append(t.authorities, other.authorities...)
	t.bridges = append(t.bridges, other.bridges...)
	t.lists = append(t.lists, other.lists...)
	t.keys = append(t.keys, other.keys...)
	maps.Copy(t.revoked, other.revoked)
	return nil
}

// errUnsigned means that two MDS have each revoked something, and neither has heard of the other's revocation yet.
var errUnsigned = errors.New("no MDS has signed the whole list of revoked certificates yet")

// save drops duplicates and revoked authorities, and writes the files. The caller has locked the directory.
func (t *trust) save(dir string) (err error) {
	t.authorities = newestFirst(slices.DeleteFunc(t.authorities, t.isRevoked))
	if len(t.authorities) == 0 {
		return fmt.Errorf("%w: every authority is revoked", backend.ErrInvalid)
	}
	t.bridges = newestFirst(slices.DeleteFunc(t.bridges, func(c *x509.Certificate) bool { return !t.knows(c) }))
	f := trustFiles{Authorities: encodeCertificates(t.authorities...), Bridges: encodeCertificates(t.bridges...)}
	if f.Revoked, err = t.revocationList(); err != nil {
		return err
	}
	keys := each.Map(t.authorities, func(a *x509.Certificate) crypto.Signer { return keyOf(t.keys, a.PublicKey) })
	if f.Keys, err = encodeKeys(append(keys, keyOf(t.keys, grantKeyIn(t.authorities[0])))...); err != nil {
		return err
	}
	return f.write(dir)
}

// revocationList returns a list of all revoked serial numbers, signed by the newest authority.
func (t *trust) revocationList() ([]byte, error) {
	if len(t.revoked) == 0 {
		return nil, nil
	}
	for _, list := range t.lists {
		if len(list.RevokedCertificateEntries) == len(t.revoked) && list.CheckSignatureFrom(t.authorities[0]) == nil {
			return encodeRevoked(list.Raw), nil
		}
	}
	a := t.signer()
	if a == nil {
		return nil, errUnsigned
	}
	der, err := a.revoke(slices.Sorted(maps.Keys(t.revoked)), time.Now())
	return encodeRevoked(der), err
}

func newestFirst(authorities []*x509.Certificate) []*x509.Certificate {
	slices.SortFunc(authorities, func(a, b *x509.Certificate) int {
		return cmp.Or(creationTime(b).Compare(creationTime(a)), bytes.Compare(a.Raw, b.Raw))
	})
	return slices.CompactFunc(authorities, (*x509.Certificate).Equal)
}
