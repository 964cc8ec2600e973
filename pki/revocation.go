package pki

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// parseRevocations reads every list of a file, in PEM or DER. Anything that it cannot use is an
// error, because it may be a revocation. The usable lists are returned even then.
func parseRevocations(text []byte, authorities []*x509.Certificate) (lists []*x509.RevocationList, err error) {
	encoded, err := splitRevocations(text)
	for i, der := range encoded {
		if list, bad := parseRevoked(der, authorities); bad == nil {
			lists = append(lists, list)
		} else if err == nil {
			err = fmt.Errorf("list %d: %w", i+1, bad)
		}
	}
	return lists, err
}

// splitRevocations returns the DER of each list. Text before a PEM block is allowed, as openssl writes it.
// After the last list only comments may stand: anything else may be the start of a list that was cut off.
func splitRevocations(text []byte) (encoded [][]byte, err error) {
	for {
		list, err := parseList(text)
		if err != nil {
			break
		}
		encoded, text = append(encoded, list.Raw), text[len(list.Raw):]
	}
	blocks, tail := 0, text
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		encoded, blocks, tail = append(encoded, block.Bytes), blocks+1, rest
	}
	cutOff := false
	for line := range bytes.Lines(tail) {
		line = bytes.TrimSpace(line)
		cutOff = cutOff || len(line) > 0 && line[0] != '#'
	}
	// pem.Decode silently skips a damaged block, so count the markers.
	isBinary := func(b byte) bool { return b < ' ' && b != '\t' && b != '\r' && b != '\n' }
	if len(encoded) == 0 || cutOff || bytes.Count(text, []byte("-BEGIN")) != blocks || bytes.Count(text, []byte("-END")) != blocks || slices.ContainsFunc(text, isBinary) {
		err = fmt.Errorf("%w: it is empty, cut short, or has something that is no revocation list: write it again", backend.ErrInvalid)
	}
	return encoded, err
}

// parseRevoked reads one list in DER, which one of the authorities must have signed.
func parseRevoked(der []byte, authorities []*x509.Certificate) (*x509.RevocationList, error) {
	list, err := parseList(der)
	if err == nil && len(list.Raw) != len(der) {
		err = errors.New("there are bytes after its end")
	}
	if err != nil {
		return nil, fmt.Errorf("%w: it is no revocation list: %w", backend.ErrInvalid, err)
	}
	for _, a := range authorities {
		if list.CheckSignatureFrom(a) == nil {
			return list, nil
		}
	}
	return nil, fmt.Errorf("%w: no trusted authority has signed it: add the certificate of %q to %s; if that file was replaced, put the old files back, or begin with an empty directory",
		backend.ErrInvalid, list.Issuer.CommonName, authorityFile)
}

// certificateIssuer marks the entries of an indirect list, which revokes for other authorities (RFC 5280, 5.3.3).
var certificateIssuer = asn1.ObjectIdentifier{2, 5, 29, 29}

// revokedByIssuer reports whether a list of c's own issuer names it. Authorities of other tools each count their serial
// numbers from 1, so the number alone is ambiguous.
func (t *trust) revokedByIssuer(c *x509.Certificate) bool {
	if !t.revoked[c.SerialNumber.String()] {
		return false
	}
	for _, list := range t.lists {
		applies := list.Issuer.String() == c.Issuer.String()
		for _, entry := range list.RevokedCertificateEntries {
			applies = applies || slices.ContainsFunc(entry.Extensions, func(e pkix.Extension) bool { return e.Id.Equal(certificateIssuer) })
			if applies && entry.SerialNumber.Cmp(c.SerialNumber) == 0 {
				return true
			}
		}
	}
	return false
}

// outdatedList returns a list that is past its date of renewal, and whose issuer has no current one. A cluster's own
// lists last as long as its authority.
func (t *trust) outdatedList(now time.Time) *x509.RevocationList {
	for _, list := range t.lists {
		hasCurrent := slices.ContainsFunc(t.lists, func(other *x509.RevocationList) bool {
			return bytes.Equal(other.RawIssuer, list.RawIssuer) && (other.NextUpdate.IsZero() || other.NextUpdate.After(now))
		})
		if !hasCurrent {
			return list
		}
	}
	return nil
}

// maxIntermediates bounds the search for a path: authorities may have signed each other.
const maxIntermediates = 8

// hasRevokedIssuer reports whether every path from c through the known authorities meets a revoked one.
func (t *trust) hasRevokedIssuer(c *x509.Certificate, known []*x509.Certificate, depth int) bool {
	found := false
	for _, issuer := range known {
		if !bytes.Equal(issuer.RawSubject, c.RawIssuer) {
			continue
		}
		isRoot := bytes.Equal(issuer.RawSubject, issuer.RawIssuer)
		if isRoot || depth == maxIntermediates || !t.revokedByIssuer(issuer) && !t.hasRevokedIssuer(issuer, known, depth+1) {
			return false
		}
		found = true
	}
	return found
}

// noteIntermediates remembers the authorities of verified chains. A client may show some that the
// directory lacks, and CheckClient has to notice when they are revoked.
func (s *Source) noteIntermediates(chains [][]*x509.Certificate) {
	for _, chain := range chains {
		for _, c := range chain[1:] {
			s.intermediates.LoadOrStore(string(c.Raw), c)
		}
	}
}

// checkIssuers refuses a client of a foreign authority that was revoked.
func (s *Source) checkIssuers(m *material, peer *x509.Certificate) error {
	if len(m.revoked) == 0 || m.cluster() != "" {
		return nil
	}
	known := slices.Clone(m.authorities)
	for _, c := range s.intermediates.Range {
		known = append(known, c.(*x509.Certificate))
	}
	if m.hasRevokedIssuer(peer, known, 0) {
		return errIssuerRevoked
	}
	return nil
}

var errIssuerRevoked = errors.New("the authority that has signed the certificate is revoked")

// addRevocations is called when the files are invalid. The old certificates stay in force, but every readable
// revocation counts at once.
func (s *Source) addRevocations() {
	now := s.current.Load()
	text, _ := readFile(filepath.Join(s.dir, revokedFile)) // the caller reports what is wrong
	lists, _ := parseRevocations(text, now.authorities)
	lists = slices.DeleteFunc(lists, func(list *x509.RevocationList) bool {
		return slices.ContainsFunc(now.lists, func(old *x509.RevocationList) bool { return bytes.Equal(old.Raw, list.Raw) })
	})
	if len(lists) == 0 {
		return
	}
	m, t := *now, *now.trust
	t.revoked, t.lists = maps.Clone(t.revoked), slices.Clone(t.lists)
	for _, list := range lists {
		t.add(list)
	}
	m.trust, m.sum = &t, "" // no files have this sum, so the next good ones are loaded
	s.current.Store(&m)
}
