package pki

import (
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// steal takes a machine out of the site, and returns a copy of its directory.
func (s *site) steal(m *machine) string {
	s.all = slices.DeleteFunc(s.all, func(other *machine) bool { return other == m })
	s.mds = slices.DeleteFunc(s.mds, func(address string) bool { return address == m.address })
	dir := s.t.TempDir()
	must(s.t, os.CopyFS(dir, os.DirFS(m.dir)))
	return dir
}

// wantRefused tries what a thief can do with the directory of an MDS: use its certificates, and sign new ones with
// the old authority and with a new one of his own.
func (s *site) wantRefused(stolen string) {
	s.t.Helper()
	for _, forge := range []func(){
		func() {},
		func() {
			for _, name := range []string{"mds", "chunkserver", "server", "admin"} {
				os.Remove(filepath.Join(stolen, name+"-cert.pem"))
			}
		},
		func() { must(s.t, Renew(stolen)) },
	} {
		forge()
		for _, role := range []Role{MDS, Chunkserver, Gateway, Admin} {
			thief := links(s.t, stolen, role, ModeRequire)
			for _, m := range s.all {
				if thief.talk(s.t, m.name().Role, m.address) == nil {
					s.t.Fatalf("a stolen %s reaches %v", role, m.name())
				}
			}
			if thief.source.fetchFrom(s.t.Context(), s.first.address) == nil {
				s.t.Fatalf("a stolen %s gets the news of an MDS", role)
			}
		}
	}
}

func newSiteOfThreeMDS(t *testing.T) (s *site, second, third *machine) {
	s = newSite(t)
	second, third = s.join(MDS), s.join(MDS)
	s.start(second.dir, Chunkserver) // it signs its own certificate
	s.join(Chunkserver)
	s.eachLearns("joined")
	s.eachLearns("listed")
	return s, second, third
}

func TestAStolenMDSIsLockedOutWhileAllOthersGoOn(t *testing.T) {
	s, _, third := newSiteOfThreeMDS(t)
	gateway := s.join(Gateway)
	client, token := newClient(t, s.first.dir, "vm1"), s.token(Gateway, time.Hour)
	away := s.join(Chunkserver)
	s.all = s.all[:len(s.all)-1]
	connected, err := third.Dial(Gateway)(t.Context(), gateway.address)
	must(t, err)
	stolen := s.steal(third)
	forged := newClient(t, stolen, "vm2")

	must(t, Revoke(s.first.dir, third.name().Name, false))
	if err := third.source.fetchFrom(t.Context(), s.mds[1]); err == nil {
		t.Error("an MDS that has not reread its files gives the new key away")
	}
	s.eachLearns("during the lockout")
	s.eachLearns("after it")
	s.wantRefused(stolen)
	if says(connected) == nil {
		t.Error("its connection stays")
	}
	if atServer, atClient := greet(t, gateway.source.ForClients(), client); atServer != nil || atClient != nil {
		t.Errorf("a client that knows only the old authority: the gateway says %v, and the client %v", atServer, atClient)
	}
	if atServer, _ := greet(t, gateway.source.ForClients(), forged); !errors.Is(atServer, errLockedOut) {
		t.Errorf("a client of the thief: %v", atServer)
	}
	if err := join(t.Context(), t.TempDir(), token, s.mds, optionsOf(Gateway)); !errors.Is(err, backend.ErrDenied) {
		t.Errorf("a token that the thief may have: %v", err)
	}
	s.all = append(s.all, away)
	s.join(MDS)
	s.eachLearns("with a server that was away, and a new MDS")
	must(t, Renew(s.first.dir))
	s.eachLearns("after a later renewal")
	s.wantRefused(stolen)
}

func TestALockoutCountsThatCannotBeStored(t *testing.T) {
	s, _, third := newSiteOfThreeMDS(t)
	readOnly := s.all[len(s.all)-1]
	stolen := s.steal(third)
	must(t, Revoke(s.first.dir, third.name().Name, false))
	readOnly.CatchUp(t.Context(), s.mds)
	s.all = []*machine{readOnly}
	s.wantRefused(stolen)
}

func TestAnMDSThatLeavesKeepsNoRightsButItsTokensWork(t *testing.T) {
	s, second, third := newSiteOfThreeMDS(t)
	var tokens []string
	for _, m := range []*machine{s.first, second, third} {
		token, err := NewToken(m.dir, Gateway, time.Hour)
		must(t, err)
		tokens = append(tokens, token)
	}
	left := s.steal(third)
	must(t, Resign(t.Context(), third.dir, s.mds, false))
	s.eachLearns("it has left")
	forged, err := NewToken(left, Gateway, time.Hour)
	must(t, err)
	for i, token := range append(tokens, forged) {
		if err := join(t.Context(), t.TempDir(), token, s.mds[1:], optionsOf(Gateway)); (err == nil) != (token != forged) {
			t.Errorf("token %d: %v", i, err)
		}
	}
	s.wantRefused(left)
}

func TestOnlyAnAdminLocksOthersOut(t *testing.T) {
	s := newSite(t)
	victim, other := s.join(Chunkserver), s.join(Gateway)
	held := []*x509.Certificate{victim.source.current.Load().own.Leaf}
	must(t, other.LockOut(t.Context(), s.mds, held, nil))
	s.steal(other)
	s.eachLearns("a gateway has asked")
	if other.reaches(t, s.first) == nil {
		t.Error("a gateway can only give up its own certificate, and should have")
	}
	admin := links(t, s.first.dir, Admin, ModeRequire)
	if err := admin.LockOut(t.Context(), s.mds, heldIn(s.first.dir), nil); err == nil || !strings.Contains(err.Error(), "another MDS") {
		t.Errorf("an MDS is asked to lock itself out: %v", err)
	}
	must(t, admin.LockOut(t.Context(), s.mds, held, nil))
	must(t, s.first.refresh(t.Context(), s.mds))
	if victim.reaches(t, s.first) == nil || len(s.first.source.current.Load().authorities) != 1 {
		t.Error("a machine without the key must be revoked, with no new authority")
	}
	if _, err := ask(t.Context(), s.first.address, admin.source.current.Load().dialConfig(MDS), question{}); !errors.Is(err, backend.ErrDenied) {
		t.Errorf("an admin asks as a server would: %v", err)
	}
}

func TestACancelledTokenWorksAtNoMDS(t *testing.T) {
	s, _, _ := newSiteOfThreeMDS(t)
	token, invitation, other := s.token(Gateway, time.Hour), s.invitation(time.Hour), s.token(Gateway, time.Hour)
	must(t, errors.Join(CancelToken(s.first.dir, token), CancelToken(s.first.dir, invitation.text())))
	invitation.MDS = s.mds[2:]
	for _, err := range []error{join(t.Context(), t.TempDir(), token, s.mds[2:], optionsOf(Gateway)), invitation.StoreTemporaryCertificate(t.Context(), t.TempDir(), "n4")} {
		if !errors.Is(err, backend.ErrDenied) || !strings.Contains(err.Error(), "cancelled") {
			t.Errorf("%v, want a refusal", err)
		}
	}
	must(t, join(t.Context(), t.TempDir(), other, s.mds, optionsOf(Gateway)))
	if err := CancelToken(newSite(t).first.dir, token); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("in another cluster: %v", err)
	}
}

func TestAnInvitationForAGatewayGivesNoOtherRole(t *testing.T) {
	s := newSite(t)
	text, err := NewGatewayInvitation(s.first.dir, s.mds, time.Hour)
	must(t, err)
	invitation, err := ParseInvitation(text)
	must(t, err)
	for _, role := range Members {
		err := invitation.Redeem(t.Context(), t.TempDir(), optionsOf(role))
		if allowed := role == Gateway || role == Viewer; (err == nil) != allowed {
			t.Errorf("%s: %v", role, err)
		}
	}
	invitation.token.Role = machineRole
	if err := invitation.Redeem(t.Context(), t.TempDir(), optionsOf(MDS)); !errors.Is(err, backend.ErrDenied) {
		t.Errorf("with its role altered: %v", err)
	}
}

func FuzzLockoutLists(f *testing.F) {
	f.Add("AAAAAAAAAAAAAAAA", "short")
	f.Fuzz(func(t *testing.T, one, two string) {
		a, err := newAuthority("c1", nil, time.Now(), uriOfMarks(keptScheme, []mark{mark(one), mark(two), markOf(nil)}))
		if err != nil || !marksIn(a.certificate, keptScheme)[markOf(nil)] {
			t.Errorf("the marks %q and %q spoil the list: %v", one, two, err)
		}
	})
}
