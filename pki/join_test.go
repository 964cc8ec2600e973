package pki

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// machine is a server with a directory of its own.
type machine struct {
	*Links
	dir, address string
}

// site is a cluster of machines.
type site struct {
	t     *testing.T
	all   []*machine
	first *machine
	mds   []string
	spent sync.Map
}

func newSite(t *testing.T) *site {
	s := &site{t: t}
	s.first = s.start(t.TempDir(), MDS)
	return s
}

func (s *site) spend(_ context.Context, id string, key [sha256.Size]byte) error {
	if before, _ := s.spent.LoadOrStore(id, key); before != key {
		return fmt.Errorf("%w: used before", backend.ErrDenied)
	}
	return nil
}

func (s *site) start(dir string, role Role) *machine {
	return s.serve(&machine{Links: links(s.t, dir, role, ModeRequire), dir: dir}, role)
}

func (s *site) serve(m *machine, role Role) *machine {
	if role == MDS {
		m.address = echo(s.t, m.ListenAsMDS(listen(s.t), s.spend))
		s.mds = append(s.mds, m.address)
	} else {
		m.address = echo(s.t, m.Listen(listen(s.t), Members...))
	}
	s.all = append(s.all, m)
	return m
}

func (s *site) token(role Role, life time.Duration) string {
	token, err := NewToken(s.first.dir, role, life)
	must(s.t, err)
	return token
}

func (s *site) join(role Role) *machine {
	dir := s.t.TempDir()
	must(s.t, join(s.t.Context(), dir, s.token(role, time.Hour), s.mds, optionsOf(role)))
	return s.start(dir, role)
}

// eachLearns has one machine after the other ask the MDS. After each, all must reach each other.
func (s *site) eachLearns(when string) {
	s.t.Helper()
	for _, m := range s.all {
		must(s.t, m.refresh(s.t.Context(), s.mds))
		for _, other := range s.all {
			if err := errors.Join(m.reaches(s.t, other), other.reaches(s.t, m)); err != nil {
				s.t.Errorf("%s, between %v and %v: %v", when, m.name(), other.name(), err)
			}
		}
	}
}

func (m *machine) name() Name { return m.source.current.Load().name }

func (m *machine) reaches(t *testing.T, to *machine) error {
	return m.talk(t, to.name().Role, to.address)
}

func TestATokenLetsOneMachineJoin(t *testing.T) {
	s, other := newSite(t), newSite(t)
	used, joined := s.token(Chunkserver, time.Hour), t.TempDir()
	promoted, err := parseToken(s.token(Gateway, time.Hour))
	must(t, err)
	promoted.Role = 1
	for _, c := range []struct {
		name, dir, token string
		want             error
		says             string
	}{
		{"good", joined, used, nil, ""},
		{"again after a restart", joined, used, nil, ""},
		{"by a second machine", t.TempDir(), used, backend.ErrDenied, "used before"},
		{"expired", t.TempDir(), s.token(Chunkserver, -time.Minute), backend.ErrDenied, "the clock of the MDS"},
		{"of another role", t.TempDir(), s.token(Gateway, time.Hour), backend.ErrInvalid, "--role chunkserver"},
		{"with its role altered", t.TempDir(), promoted.text(), backend.ErrDenied, "altered"},
		{"cut short", t.TempDir(), used[:len(used)-1], backend.ErrInvalid, "whole line"},
		{"of another cluster", t.TempDir(), other.token(Chunkserver, time.Hour), backend.ErrDenied, "no MDS of the cluster"},
		{"into the directory of another cluster", other.first.dir, s.token(Chunkserver, time.Hour), backend.ErrInvalid, "another --tls-dir"},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := join(t.Context(), c.dir, c.token, s.mds, optionsOf(Chunkserver))
			if said := fmt.Sprint(err); !errors.Is(err, c.want) || !strings.Contains(said, c.says) || strings.Contains(said, c.token) {
				t.Errorf("%v, want %v that says %q", err, c.want, c.says)
			}
		})
	}
	s.start(joined, Chunkserver)
	s.eachLearns("joined")
	if _, err := os.Stat(filepath.Join(joined, authorityKeyFile)); err == nil {
		t.Error("a chunkserver has the key of the authority")
	}
}

// Whoever sits on the way can show the true authority too, as that is public.
func TestAFalseMDSNeverSeesTheToken(t *testing.T) {
	s := newSite(t)
	token, err := parseToken(s.token(Gateway, time.Hour))
	must(t, err)
	honest := s.first.source.current.Load()
	a, err := newAuthority(honest.cluster(), nil, time.Now())
	must(t, err)
	key, err := newKey()
	must(t, err)
	own, err := a.issue(request{role: MDS, name: "liar", key: key.Public(), life: day}, time.Now())
	must(t, err)
	liar := *honest
	liar.own.Certificate, liar.own.PrivateKey, liar.own.Leaf = [][]byte{own.Raw, a.certificate.Raw}, key, own
	if _, err := greet(t, liar.issuerConfig(), clientConfig(token.checkMDS)); err == nil {
		t.Error("a false MDS is believed")
	}
	if _, err := greet(t, honest.issuerConfig(), clientConfig(token.checkMDS)); err != nil {
		t.Errorf("the true MDS: %v", err)
	}
}

func TestAuthorityIsReplacedOnAllMachines(t *testing.T) {
	s := newSite(t)
	gateway, chunkserver, second := s.join(Gateway), s.join(Chunkserver), s.join(MDS)
	grant := s.first.Signer()([]byte("grant"))
	old, oldest := newClient(t, s.first.dir, "vm1"), s.first.source.current.Load().authorities[0]
	s.eachLearns("at first")
	must(t, Renew(second.dir))
	if err := Forget(second.dir, false); !errors.Is(err, backend.ErrBusy) || !strings.Contains(err.Error(), chunkserver.name().Name) {
		t.Errorf("the old authority is forgotten while servers need it: %v", err)
	}
	must(t, Renew(s.first.dir)) // by somebody who has not heard of the first
	for range 4 {
		s.eachLearns("a new authority")
	}
	if err := Forget(second.dir, false); !errors.Is(err, backend.ErrBusy) || !strings.Contains(err.Error(), "for client vm1.") {
		t.Errorf("all but vm1 have renewed: %v", err)
	}
	if atServer, atClient := greet(t, gateway.source.ForClients(), old); atServer != nil || atClient != nil {
		t.Errorf("a client that only knows the old authority: %v, %v", atServer, atClient)
	}
	must(t, Forget(second.dir, true))
	s.eachLearns("the old authority is forgotten")
	if atServer, _ := greet(t, gateway.source.ForClients(), old); atServer == nil {
		t.Error("a client of a forgotten authority gets in")
	}
	if atServer, _ := greet(t, gateway.source.ForClients(), newClient(t, s.first.dir, "vm1")); atServer != nil {
		t.Errorf("a client of the new authority: %v", atServer)
	}
	for _, m := range s.all {
		if now := m.source.current.Load(); len(now.authorities) != 1 || now.authorities[0].Equal(oldest) {
			t.Errorf("%v trusts %d authorities", m.name(), len(now.authorities))
		}
	}
	if !chunkserver.Verifier()([]byte("grant"), grant) {
		t.Error("a grant from before is worth nothing")
	}
}

func TestRevocationsReachAllMachines(t *testing.T) {
	s := newSite(t)
	one, two, chunkserver, second := s.join(Gateway), s.join(Gateway), s.join(Chunkserver), s.join(MDS)
	conn, err := one.Dial(Chunkserver)(t.Context(), chunkserver.address)
	must(t, err)
	_, err = conn.Write([]byte{1})
	must(t, err)
	_, err = io.ReadFull(conn, make([]byte, 1))
	must(t, err)
	// Each MDS revokes one, and a thief renews at the MDS that does not know yet.
	must(t, Revoke(s.first.dir, one.name().Name, false))
	must(t, Revoke(second.dir, two.name().Name, false))
	one.source.opts.Hosts = func() []string { return []string{"thief.example"} }
	must(t, one.refresh(t.Context(), []string{second.address}))
	must(t, one.source.current.Load().own.Leaf.VerifyHostname("thief.example"))

	s.all = []*machine{s.first, second, chunkserver}
	s.eachLearns("revoked")
	for _, to := range s.all {
		for _, from := range []*machine{one, two} {
			if err := from.reaches(t, to); err == nil || !strings.Contains(err.Error(), "revoked") {
				t.Errorf("%v at %v: %v", from.name(), to.name(), err)
			}
		}
	}
	if says(conn) == nil {
		t.Error("the connection from before goes on")
	}
}

func TestRevocationsOutliveARestoreOfTheMDS(t *testing.T) {
	s := newSite(t)
	gateway, backup := s.join(Gateway), t.TempDir()
	must(t, os.CopyFS(backup, os.DirFS(s.first.dir)))
	revoked, unlisted, good := newClient(t, s.first.dir, "vm1"), newClient(t, s.first.dir, "vm2"), newClient(t, s.first.dir, "vm3")
	must(t, Revoke(s.first.dir, "vm1", false))
	s.eachLearns("before")
	s.all, s.mds = []*machine{gateway}, nil
	s.first = s.start(backup, MDS)
	must(t, Revoke(backup, "vm2", true))
	s.eachLearns("restored")
	for _, at := range []*machine{gateway, s.join(Gateway)} {
		for i, client := range []*tls.Config{revoked, unlisted, good} {
			if err, _ := greet(t, at.source.ForClients(), client); (err == nil) != (client == good) {
				t.Errorf("vm%d at %v: %v", i+1, at.name(), err)
			}
		}
	}
}

func TestRevocationsCountThatCannotBeStored(t *testing.T) {
	s := newSite(t)
	gateway, client := s.join(Gateway), newClient(t, s.first.dir, "vm1")
	must(t, Revoke(s.first.dir, "vm1", false))
	inTheWay := filepath.Join(gateway.dir, revokedFile)
	must(t, os.Mkdir(inTheWay, 0o700))
	if gateway.source.fetch(t.Context(), s.mds) == nil {
		t.Fatal("the list was stored")
	}
	must(t, os.Remove(inTheWay))
	gateway.source.refresh()
	if err, _ := greet(t, gateway.source.ForClients(), client); err == nil {
		t.Error("a revoked client gets in")
	}
}

func TestSilentStrangersKeepNobodyOut(t *testing.T) {
	s := newSite(t)
	for i := range maxUnauthenticated() + 100 {
		conn, err := net.Dial("tcp", s.first.address)
		must(t, err)
		defer conn.Close()
		_, err = conn.Write([]byte{handshakeRecord, 3, 1, 1, 0}[:i%6])
		must(t, err)
	}
	must(t, s.first.reaches(t, s.first))
}

var _ = tier.Add(TestAFloodOfHandshakesKeepsNobodyOut, tier.Faults)

func TestAFloodOfHandshakesKeepsNobodyOut(t *testing.T) {
	s, each := newSite(t), 10
	if tier.LongFaults() {
		each = 1000
	}
	var flood sync.WaitGroup
	defer flood.Wait()
	for range 4 {
		flood.Go(func() {
			for range each {
				if conn, err := tls.Dial("tcp", s.first.address, clientConfig(nil)); err == nil && says(conn) == nil {
					t.Error("a stranger gets an answer")
				}
			}
		})
	}
	for range each {
		must(t, s.first.reaches(t, s.first))
	}
}

func FuzzToken(f *testing.F) {
	f.Add(token{Role: 2, Expires: 1 << 31}.text())
	f.Add(token{Role: 3}.text())
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := parseToken(text); err == nil && (got.text() != text || got.role() == "") {
			t.Errorf("%q is taken for %+v", text, got)
		}
	})
}

// Without a true token, a stranger gets nothing.
func FuzzQuestion(f *testing.F) {
	at := &issuer{Source: open(f, f.TempDir(), optionsOf(MDS))}
	q := question{Token: token{Expires: 1 << 40}.text(), Name: "x", Hosts: []string{"y"}}
	_, err := q.newKey()
	must(f, err)
	text, err := json.Marshal(q)
	must(f, err)
	f.Add(text)
	f.Add([]byte("{}"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if a, err := at.answer(t.Context(), bytes.NewReader(text), nil); err == nil {
			t.Errorf("%q gets %+v", text, a)
		}
	})
}
