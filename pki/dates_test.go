package pki

import (
	"crypto/x509"
	"sync/atomic"
	"testing"
	"time"
)

// setClock has the machine's clock differ from the true one by so much, and its server look at its certificates.
func (m *machine) setClock(t *testing.T, s *site, offset *atomic.Int64, to time.Duration) {
	offset.Store(int64(to))
	m.source.renewed = time.Time{}
	must(t, m.refresh(t.Context(), s.mds))
}

func (s *site) startWithClock(role Role) (*machine, *atomic.Int64) {
	dir, offset, o := s.t.TempDir(), new(atomic.Int64), optionsOf(role)
	o.Now = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
	must(s.t, join(s.t.Context(), dir, s.token(role, time.Hour), s.mds, o))
	k, err := OpenLinks(dir, ModeRequire, o)
	must(s.t, err)
	return s.serve(&machine{Links: k, dir: dir}, role), offset
}

var wrongClocks = []time.Duration{365 * day, -time.Since(time.Unix(100, 0)), -200 * day, 15 * 365 * day}

func TestAWrongClockLocksNoServerOut(t *testing.T) {
	s := newSite(t)
	for _, role := range []Role{MDS, Chunkserver} {
		m, offset := s.startWithClock(role)
		for _, wrong := range wrongClocks {
			m.setClock(t, s, offset, wrong)
			s.eachLearns("with a clock that is off by " + wrong.String())
			if _, err := Open(m.dir, m.source.opts); err != nil {
				t.Errorf("a %s whose clock is off by %v does not start: %v", role, wrong, err)
			}
			m.setClock(t, s, offset, 0)
			s.eachLearns("after a clock that was off by " + wrong.String())
		}
	}
}

// QEMU checks the dates of a gateway's certificate by its own clock, which is right.
func TestClientsWorkWhileAndAfterTheClockOfAGatewayIsWrong(t *testing.T) {
	for _, wrong := range wrongClocks[:3] {
		dir, o, offset := t.TempDir(), options("localhost"), time.Duration(0)
		o.Now = func() time.Time { return time.Now().Add(offset) }
		s := open(t, dir, o)
		client := newClient(t, dir, "vm1")
		for _, offset = range []time.Duration{wrong, 0} {
			s.refresh()
			if atServer, atClient := greet(t, s.ForClients(), client); atServer != nil || atClient != nil {
				t.Errorf("off by %v, then by %v: the server says %v, and the client %v", wrong, offset, atServer, atClient)
			}
		}
	}
}

func TestACertificateFromTheFutureIsReplaced(t *testing.T) {
	dir := t.TempDir()
	open(t, dir, options())
	_, err := authorityIn(t, dir).issueInto(dir, request{role: Gateway, name: "gw1", life: serverLife}, time.Now().Add(365*day))
	must(t, err)
	if own := open(t, dir, options()).current.Load().own.Leaf; own.NotBefore.After(time.Now()) {
		t.Errorf("it is valid from %v", own.NotBefore)
	}
}

func TestAServerThatWasOffForAYearRenewsAndAnAdminDoesNot(t *testing.T) {
	s := newSite(t)
	lastYear := func(role Role) (*material, string) {
		m := s.join(Chunkserver)
		_, err := authorityIn(t, s.first.dir).issueInto(m.dir, request{role: role, name: "n9", life: time.Hour}, later(earliest, time.Now().Add(-365*day)))
		must(t, err)
		source := &Source{dir: m.dir, opts: Options{Role: role}}
		must(t, source.load())
		return source.current.Load(), m.dir
	}
	_, dir := lastYear(Chunkserver)
	server := s.start(dir, Chunkserver)
	s.eachLearns("with an expired certificate")
	if own := server.source.current.Load().own.Leaf; isOutdated(own, time.Now()) {
		t.Errorf("it still has a certificate until %v", own.NotAfter)
	}
	admin, _ := lastYear(Admin)
	if _, err := s.first.source.current.Load().verifyPeer([]*x509.Certificate{admin.own.Leaf}, x509.ExtKeyUsageClientAuth); err == nil {
		t.Error("an expired admin gets in")
	}
}
