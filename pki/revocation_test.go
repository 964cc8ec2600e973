package pki

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
)

// foreign is a certificate of other tools, with its key.
type foreign struct {
	*x509.Certificate
	key crypto.Signer
}

// signs makes a certificate. The zero value makes a root.
func (by foreign) signs(t testing.TB, name string, serial int64) foreign {
	key, err := newKey()
	must(t, err)
	c := &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: name}, DNSNames: []string{"localhost"},
		NotBefore: time.Now().Add(-day), NotAfter: time.Now().Add(1000 * day),
	}
	if strings.HasSuffix(name, "CA") {
		c.IsCA, c.BasicConstraintsValid, c.KeyUsage = true, true, x509.KeyUsageCertSign|x509.KeyUsageCRLSign
	}
	if by.key == nil {
		by = foreign{c, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, c, by.Certificate, key.Public(), by.key)
	must(t, err)
	c, err = x509.ParseCertificate(der)
	must(t, err)
	return foreign{c, key}
}

// revokes returns a list in DER.
func (by foreign) revokes(t testing.TB, whom ...foreign) []byte {
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now(), NextUpdate: time.Now().Add(day)}
	for _, c := range whom {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, x509.RevocationListEntry{SerialNumber: c.SerialNumber, RevocationTime: time.Now()})
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, by.Certificate, by.key)
	must(t, err)
	return der
}

// company is a directory of other tools, with a root and an intermediate authority.
type company struct {
	dir          string
	root, issuer foreign
}

func newCompany(t *testing.T) company {
	c := company{dir: t.TempDir(), root: foreign{}.signs(t, "root CA", 1)}
	c.issuer = c.root.signs(t, "issuing CA", 2)
	server := c.root.signs(t, "server", 3)
	must(t, writePair(c.dir, Gateway, encodeCertificates(server.Certificate), server.key))
	must(t, writeFile(filepath.Join(c.dir, authorityFile), encodeCertificates(c.root.Certificate, c.issuer.Certificate)))
	return c
}

func (c company) setLists(t *testing.T, parts ...[]byte) {
	must(t, writeFile(filepath.Join(c.dir, revokedFile), slices.Concat(parts...)))
}

// admits says whether a client that shows the chain gets through the handshake.
func (c company) admits(t *testing.T, s *Source, chain ...foreign) bool {
	shown := &tls.Certificate{PrivateKey: chain[0].key}
	for _, link := range chain {
		shown.Certificate = append(shown.Certificate, link.Raw)
	}
	err, _ := greet(t, s.ForClients(), &tls.Config{
		RootCAs: trustedIn(t, c.dir), ServerName: "localhost",
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return shown, nil },
	})
	return err == nil
}

func TestEveryRevocationListCounts(t *testing.T) {
	c := newCompany(t)
	first, second := c.root.signs(t, "vm1", 10), c.issuer.signs(t, "vm2", 11)
	sameNumber := c.issuer.signs(t, "vm3", 10)
	a, b := c.root.revokes(t, first), c.issuer.revokes(t, second)
	for name, parts := range map[string][][]byte{
		"PEM":         {encodeRevoked(a), encodeRevoked(b)},
		"with text":   {[]byte("Issuer: root\r\n"), encodeRevoked(a), []byte("\tIssuer: other\n"), encodeRevoked(b)},
		"DER":         {a, b},
		"DER and PEM": {a, encodeRevoked(b)},
		"old and new": {encodeRevoked(c.root.revokes(t)), encodeRevoked(b), encodeRevoked(a)},
	} {
		c.setLists(t, parts...)
		s := open(t, c.dir, options())
		if c.admits(t, s, first) || c.admits(t, s, second) {
			t.Errorf("%s: a revoked client gets in", name)
		}
		if !c.admits(t, s, sameNumber) {
			t.Errorf("%s: a client is refused for a serial number of another authority", name)
		}
	}
}

func TestNoPartOfTheRevocationsIsSkipped(t *testing.T) {
	c := newCompany(t)
	client, other := c.root.signs(t, "vm1", 10), c.root.signs(t, "vm2", 11)
	good, der := encodeRevoked(c.root.revokes(t, client)), c.issuer.revokes(t)
	second := encodeRevoked(der)
	for name, rest := range map[string][]byte{
		"cut short":         second[:len(second)/2],
		"cut in its mark":   second[:8],
		"cut in its text":   []byte("Certificate Revocation List (CRL):\n"),
		"DER, cut at once":  der[:1],
		"without its start": second[len(second)/2:],
		"no base64":         bytes.Replace(second, []byte("\nM"), []byte("\n!"), 1),
		"DER after PEM":     der,
		"two in one block":  encodeRevoked(slices.Concat(der, der)),
		"a certificate":     encodeCertificates(client.Certificate),
		"an unknown signer": encodeRevoked(foreign{}.signs(t, "strange CA", 1).revokes(t)),
	} {
		c.setLists(t, second)
		running := open(t, c.dir, options())
		c.setLists(t, good, rest)
		if _, err := Open(c.dir, options()); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), revokedFile) {
			t.Errorf("%s: the start says %v", name, err)
		}
		running.refresh()
		if c.admits(t, running, client) || !c.admits(t, running, other) {
			t.Errorf("%s: a running server does not follow the list that is readable", name)
		}
	}
}

func TestALinkToAMissingListIsRefused(t *testing.T) {
	c := newCompany(t)
	must(t, os.Symlink("unmounted/list.pem", filepath.Join(c.dir, revokedFile)))
	if _, err := Open(c.dir, options()); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), revokedFile) {
		t.Errorf("the start says %v", err)
	}
}

func TestClientsBelowARevokedAuthorityMustLeave(t *testing.T) {
	c := newCompany(t)
	listed, shown := c.issuer.signs(t, "listed CA", 20), c.root.signs(t, "shown CA", 21)
	must(t, writeFile(filepath.Join(c.dir, authorityFile), encodeCertificates(c.root.Certificate, c.issuer.Certificate, listed.Certificate)))
	chains := [][]foreign{{c.issuer.signs(t, "vm1", 30)}, {listed.signs(t, "vm2", 31)}, {shown.signs(t, "vm3", 32), shown}}
	s := open(t, c.dir, options())
	for _, chain := range chains {
		if !c.admits(t, s, chain...) {
			t.Fatalf("%s is refused before any revocation", chain[0].Subject)
		}
	}
	c.setLists(t, c.root.revokes(t, c.issuer, shown))
	s.refresh()
	for _, chain := range chains {
		if s.CheckClient(chain[0].Certificate) == nil || c.admits(t, s, chain...) {
			t.Errorf("%s may stay or come again", chain[0].Subject)
		}
	}
	if !c.admits(t, s, c.root.signs(t, "vm4", 33)) {
		t.Error("a client of the root is refused")
	}
}

func FuzzRevocations(f *testing.F) {
	root := foreign{}.signs(f, "root CA", 1)
	der := root.revokes(f, root)
	f.Add(slices.Concat(der, encodeRevoked(der), encodeRevoked(der)))
	f.Fuzz(func(t *testing.T, text []byte) {
		lists, err := parseRevocations(text, []*x509.Certificate{root.Certificate})
		if err == nil && len(lists) < max(1, bytes.Count(text, []byte("-----BEGIN"))) {
			t.Errorf("only %d lists were read, without an error", len(lists))
		}
	})
}

func TestOverdueRevocationListIsAProblem(t *testing.T) {
	c := newCompany(t)
	client := c.root.signs(t, "vm1", 10)
	c.setLists(t, encodeRevoked(c.root.revokes(t, client)))
	s := open(t, c.dir, options())
	isOverdue := func(trouble backend.Trouble) bool { return trouble.Problem.Kind == problem.RevocationsOutdated }
	if slices.ContainsFunc(s.Troubles(time.Now()), isOverdue) {
		t.Error("a current list is reported")
	}
	testkit.ExpectProblem(t, testkit.ProblemsOf(s.Troubles(time.Now().Add(2*day))), problem.RevocationsOutdated, "")
}
