package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit"
)

var must = testkit.Must

func options(hosts ...string) Options {
	return Options{
		Role: Gateway, Name: "gw1", Logger: slog.New(slog.DiscardHandler),
		Hosts: func() []string { return hosts },
	}
}

func optionsOf(role Role) Options {
	o := options()
	o.Role = role
	if role == Gateway {
		return options("localhost")
	}
	return o
}

func authorityIn(t *testing.T, dir string) *authority {
	t.Helper()
	trust, err := loadTrust(dir)
	must(t, err)
	return trust.signer()
}

func open(t testing.TB, dir string, o Options) *Source {
	t.Helper()
	_, err := Found(dir)
	must(t, err)
	s, err := Open(dir, o)
	must(t, err)
	return s
}

// greet does a handshake and passes a byte, and returns what goes wrong on each side.
func greet(t *testing.T, server, client *tls.Config) (atServer, atClient error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	var serving sync.WaitGroup
	defer serving.Wait()
	serving.Go(func() {
		var conn net.Conn
		if conn, atServer = l.Accept(); atServer != nil {
			return
		}
		defer conn.Close()
		secure := tls.Server(conn, server)
		if atServer = secure.Handshake(); atServer == nil {
			_, atServer = secure.Write([]byte{1})
		}
		conn.(*net.TCPConn).CloseWrite()
		conn.Read(make([]byte, 1)) // until the client is gone
	})
	conn, err := tls.Dial("tcp", l.Addr().String(), client)
	if err != nil {
		serving.Wait()
		return atServer, err
	}
	defer conn.Close()
	_, atClient = conn.Read(make([]byte, 1))
	conn.Close()
	serving.Wait()
	return atServer, atClient
}

// clientOf reads what IssueClient has written.
func clientOf(t *testing.T, dir string) *tls.Config {
	t.Helper()
	own, err := tls.LoadX509KeyPair(filepath.Join(dir, clientFile), filepath.Join(dir, clientKeyFile))
	must(t, err)
	return &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: trustedIn(t, dir), ServerName: "localhost"}
}

func trustedIn(t *testing.T, dir string) *x509.CertPool {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, authorityFile))
	must(t, err)
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		t.Fatal("no certificate in " + dir)
	}
	return pool
}

func newClient(t *testing.T, dir, name string) *tls.Config {
	t.Helper()
	out := filepath.Join(t.TempDir(), name)
	_, err := IssueClient(dir, name, out, ClientLife)
	must(t, err)
	return clientOf(t, out)
}

func TestOnlyGoodCertificatesGetIn(t *testing.T) {
	dir, elsewhere := t.TempDir(), t.TempDir()
	s := open(t, dir, options("localhost"))
	open(t, elsewhere, options("localhost"))
	good := newClient(t, dir, "vm1")
	revoked := newClient(t, dir, "vm2")
	must(t, Revoke(dir, "vm2", false))
	s.refresh()
	a := authorityIn(t, dir)
	// with makes a client whose certificate this cluster's authority has signed.
	with := func(a authority, r request, now time.Time) *tls.Config {
		key, err := newKey()
		must(t, err)
		r.key = key.Public()
		c, err := a.issue(r, now)
		must(t, err)
		return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{c.Raw}, PrivateKey: key, Leaf: c}}, RootCAs: good.RootCAs, ServerName: "localhost"}
	}
	foreign := newClient(t, elsewhere, "vm1")
	foreign.RootCAs = good.RootCAs // it takes any server
	none := good.Clone()
	none.Certificates = nil
	other := *a
	other.cluster = "other"

	for _, c := range []struct {
		name   string
		client *tls.Config
		server string // what the server's error says, "" if the client gets in
		says   string // what the client learns
	}{
		{"good", good, "", ""},
		{"clock an hour behind", with(*a, request{role: Client, name: "vm1", life: day}, time.Now().Add(time.Hour)), "", ""},
		{"none", none, "didn't provide a certificate", "certificate"},
		{"expired", with(*a, request{role: Client, name: "vm1", life: day}, time.Now().Add(-3*day)), "expired", "expired"},
		{"signed by a clock that was ahead", with(*a, request{role: Client, name: "vm1", life: day}, time.Now().Add(365*day)), "", ""},
		{"of another authority", foreign, "unknown authority", "certificate"},
		{"of another cluster", with(other, request{role: Client, name: "vm1", life: day}, time.Now()), "another cluster", "bad certificate"},
		{"revoked", revoked, `"vm2" is revoked`, "bad certificate"},
		{"wrong role", with(*a, request{role: Gateway, name: "gw2", life: day}, time.Now()), "the role gateway", "bad certificate"},
	} {
		t.Run(c.name, func(t *testing.T) {
			// A client only sends what the server's authorities have signed, unless it has no choice.
			if len(c.client.Certificates) > 0 {
				own := c.client.Certificates[0]
				c.client.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &own, nil }
			}
			atServer, atClient := greet(t, s.ForClients(), c.client)
			check := func(side string, err error, says string) {
				if (err == nil) != (says == "") || err != nil && !strings.Contains(err.Error(), says) {
					t.Errorf("the %s says %v, want %q", side, err, says)
				}
			}
			check("server", atServer, c.server)
			check("client", atClient, c.says)
		})
	}
}

// All files change under a running server: the next connection sees the new ones, and bad ones
// change nothing.
func TestCertificatesChangeWithoutARestart(t *testing.T) {
	dir, next := t.TempDir(), t.TempDir()
	s := open(t, dir, options("localhost"))
	before := newClient(t, dir, "vm1")
	works := func(what string, client *tls.Config, want bool) {
		t.Helper()
		if atServer, atClient := greet(t, s.ForClients(), client); (errors.Join(atServer, atClient) == nil) != want {
			t.Errorf("%s: server %v, client %v; want it to work: %v", what, atServer, atClient, want)
		}
	}
	replace := func(name string, text []byte) {
		t.Helper()
		must(t, writeFile(filepath.Join(dir, name), text))
	}
	must(t, os.Remove(filepath.Join(dir, authorityKeyFile))) // what follows is copied from elsewhere
	kept, err := os.ReadFile(filepath.Join(dir, serverFile))
	must(t, err)
	for _, bad := range []string{"", "rubbish", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"} {
		replace(serverFile, []byte(bad))
		s.refresh()
		works("with a bad file", before, true)
	}
	replace(serverFile, kept)

	// The next authority: both are trusted, then the new one signs, then the old one is forgotten.
	open(t, next, options("localhost"))
	after := newClient(t, next, "vm1")
	texts := map[string][]byte{}
	for _, from := range []string{dir, next} {
		text, err := os.ReadFile(filepath.Join(from, authorityFile))
		must(t, err)
		texts[from] = text
	}
	retired, current := texts[dir], texts[next]
	replace(authorityFile, slices.Concat(retired, current))
	s.refresh()
	works("while both are trusted", before, true)
	for _, name := range []string{serverKeyFile, serverFile} {
		text, err := os.ReadFile(filepath.Join(next, name))
		must(t, err)
		replace(name, text)
	}
	s.refresh()
	works("a client of the new authority", after, true)
	replace(authorityFile, current)
	s.refresh()
	works("a client of the new authority alone", after, true)
	before.RootCAs = after.RootCAs
	works("a client of the old authority", before, false)
}

func TestServerIsRenewedInTime(t *testing.T) {
	dir := t.TempDir()
	hosts := []string{"localhost"}
	o := options()
	o.Hosts = func() []string { return hosts }
	s := open(t, dir, o)
	first := s.current.Load().own.Leaf
	s.refresh()
	if s.current.Load().own.Leaf != first {
		t.Error("renewed without a reason")
	}
	hosts = append(hosts, "10.1.2.3", "box.example")
	s.refresh()
	second := s.current.Load().own.Leaf
	if err := errors.Join(second.VerifyHostname("10.1.2.3"), second.VerifyHostname("box.example"), second.VerifyHostname("localhost")); err != nil {
		t.Errorf("after the address has changed: %v", err)
	}

	a := authorityIn(t, dir)
	_, err := a.issueInto(dir, request{role: Gateway, name: "gw1", hosts: hosts, life: serverLife/3 - time.Hour}, time.Now())
	must(t, err)
	s.refresh() // sees the one that is old
	s.refresh()
	if left := time.Until(s.current.Load().own.Leaf.NotAfter); left < serverLife-day {
		t.Errorf("a certificate with a third of its life is kept: it has %v", left)
	}

	// A crash between the two files leaves a pair that does not match.
	key, err := newKey()
	must(t, err)
	text, err := encodeKeys(key)
	must(t, err)
	must(t, writeFile(filepath.Join(dir, serverKeyFile), text))
	open(t, dir, o)
}

// Several gateways of a machine share the directory, and start at the same time.
func TestManyOpenAnEmptyDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new", "tls")
	var all sync.WaitGroup
	sources := make([]*Source, 8)
	for i := range sources {
		all.Go(func() {
			_, unfounded := Found(dir)
			s, err := Open(dir, options("localhost"))
			if err := errors.Join(unfounded, err); err != nil {
				t.Error(err)
				return
			}
			sources[i] = s
		})
	}
	all.Wait()
	if t.Failed() {
		return
	}
	client := newClient(t, dir, "vm1")
	for _, s := range sources {
		if atServer, atClient := greet(t, s.ForClients(), client); atServer != nil || atClient != nil {
			t.Errorf("server %v, client %v", atServer, atClient)
		}
	}
	for _, name := range []string{authorityKeyFile, serverKeyFile} {
		info, err := os.Stat(filepath.Join(dir, name))
		if err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v; want it readable for the owner alone", name, info, err)
		}
	}
}

// Certificates that were made with other tools have no names of ours. Who they are signed for gets
// in, and nothing is made beside them.
func TestCertificatesOfOtherTools(t *testing.T) {
	dir := t.TempDir()
	open(t, dir, options("localhost"))
	out := filepath.Join(t.TempDir(), "vm1")
	_, err := IssueClient(dir, "vm1", out, ClientLife)
	must(t, err)
	a := authorityIn(t, dir)
	// The same, without names.
	plain := func(c *x509.Certificate, parent *x509.Certificate) *x509.Certificate {
		template := *c
		template.URIs, template.ExtraExtensions = []*url.URL{}, nil
		signed, err := sign(&template, parent, c.PublicKey, a.key)
		must(t, err)
		return signed
	}
	authority := plain(a.certificate, a.certificate)
	rewrite := func(path string) {
		text, err := os.ReadFile(path)
		must(t, err)
		all, err := parseCertificates(text)
		must(t, err)
		must(t, writeFile(path, encodeCertificates(plain(all[0], authority))))
	}
	rewrite(filepath.Join(dir, serverFile))
	rewrite(filepath.Join(out, clientFile))
	for _, d := range []string{dir, out} {
		must(t, writeFile(filepath.Join(d, authorityFile), encodeCertificates(authority)))
	}
	s := open(t, dir, options("somewhere.else"))
	if atServer, atClient := greet(t, s.ForClients(), clientOf(t, out)); atServer != nil || atClient != nil {
		t.Errorf("server %v, client %v", atServer, atClient)
	}
	if _, err := IssueClient(dir, "vm2", filepath.Join(out, "2"), ClientLife); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a client's certificate from a foreign authority: %v", err)
	}
	must(t, os.Remove(filepath.Join(dir, serverKeyFile)))
	if _, err := Open(dir, options("localhost")); !errors.Is(err, ErrNoCertificate) || !strings.Contains(err.Error(), serverKeyFile) {
		t.Errorf("without %s: %v", serverKeyFile, err)
	}
}

func TestClientsAreListedAndRevoked(t *testing.T) {
	dir := t.TempDir()
	newClient(t, dir, "vm2")
	newClient(t, dir, "vm1")
	must(t, Revoke(dir, "vm1", false))
	newClient(t, dir, "vm1")
	all, err := List(dir)
	must(t, err)
	var got []string
	for _, c := range all {
		got = append(got, c.Name+map[bool]string{true: " revoked"}[c.Revoked])
	}
	if want := []string{"vm1 revoked", "vm1", "vm2"}; !slices.Equal(got, want) {
		t.Errorf("listed %q, want %q", got, want)
	}
	must(t, Revoke(dir, "vm2", false)) // keeps the others revoked
	if all, err = List(dir); err != nil || !all[0].Revoked || all[1].Revoked || !all[2].Revoked {
		t.Errorf("%+v, %v", all, err)
	}
	for _, c := range []struct {
		what string
		err  error
		want error
	}{
		{"revoke nobody", Revoke(dir, "vm3", false), backend.ErrNotFound},
		{"revoke a path", Revoke(dir, "../vm1", false), backend.ErrInvalid},
	} {
		if !errors.Is(c.err, c.want) {
			t.Errorf("%s: %v, want %v", c.what, c.err, c.want)
		}
	}
	out := t.TempDir()
	_, err = IssueClient(dir, "vm4", out, ClientLife)
	must(t, err)
	if _, err := IssueClient(dir, "vm5", out, ClientLife); !errors.Is(err, backend.ErrExists) {
		t.Errorf("over another client's certificate: %v", err)
	}
}

func FuzzName(f *testing.F) {
	for _, text := range []string{"curve://c12/client/vm1", "curve://c12/ca/1", "curve://c12/root/vm1", "curve://c12/client/../x", "https://c12/client/vm1", "curve://c12/client/vm1?x#y"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		u, err := url.Parse(text)
		if err != nil {
			return
		}
		if n, ok, err := parseName(u); ok && err == nil && (n.String() != u.String() || CheckName(n.Name) != nil) {
			t.Errorf("%q is taken for %+v", text, n)
		}
	})
}
