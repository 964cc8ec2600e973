package pki

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func (s *site) invitation(life time.Duration) Invitation {
	text, err := NewInvitation(s.first.dir, s.mds, life)
	must(s.t, err)
	i, err := ParseInvitation(text)
	must(s.t, err)
	return i
}

func TestAnInvitationServesSeveralMachinesAndRoles(t *testing.T) {
	s := newSite(t)
	i := s.invitation(time.Hour)
	for _, role := range []Role{MDS, MDS, Chunkserver, Chunkserver, Gateway} {
		dir := t.TempDir()
		must(t, i.Redeem(t.Context(), dir, optionsOf(role)))
		if signs := s.start(dir, role).source.current.Load().signer() != nil; signs != (role == MDS) {
			t.Errorf("a %s has the key of the authority: %v", role, signs)
		}
	}
	s.eachLearns("after joining")
}

func TestAVisitLeavesNoCertificateInTheList(t *testing.T) {
	s, dir := newSite(t), t.TempDir()
	must(t, s.invitation(time.Hour).StoreTemporaryCertificate(t.Context(), dir, "visitor"))
	visitor := &machine{Links: links(t, dir, Admin, ModeRequire)}
	must(t, visitor.reaches(t, s.first))
	if left := time.Until(visitor.source.current.Load().own.Leaf.NotAfter); left > time.Hour {
		t.Errorf("the certificate lasts %v", left)
	}
	if all, err := List(s.first.dir); err != nil || slices.ContainsFunc(all, func(c Issued) bool { return c.Name == "visitor" }) {
		t.Errorf("listed: %v, %v", all, err)
	}
}

func TestInvitationsThatAreRefused(t *testing.T) {
	s, other := newSite(t), newSite(t)
	single, err := parseToken(s.token(Gateway, time.Hour))
	must(t, err)
	promoted := single
	promoted.Role = machineRole
	for says, i := range map[string]Invitation{
		"expired":               s.invitation(-time.Minute),
		"altered":               {MDS: s.mds, token: promoted},
		"no MDS of the cluster": {MDS: other.mds, token: s.invitation(time.Hour).token},
	} {
		if err := i.Redeem(t.Context(), t.TempDir(), optionsOf(MDS)); !errors.Is(err, backend.ErrDenied) || !strings.Contains(err.Error(), says) {
			t.Errorf("got %v, want %q", err, says)
		}
	}
	dir := t.TempDir()
	must(t, single.redeem(t.Context(), dir, s.mds, optionsOf(MDS)))
	if got, err := loadTrust(dir); err != nil || got.signer() != nil {
		t.Errorf("a gateway's token has chosen the role of an MDS: %v", err)
	}
	text := s.invitation(time.Hour).text()
	for n := range len(text) {
		if _, err := ParseInvitation(text[:n]); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("the first %d bytes: %v", n, err)
		}
		if err := join(t.Context(), dir, text[:n+1], s.mds, optionsOf(MDS)); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("the first %d bytes as the token of a server: %v", n+1, err)
		}
	}
}

func FuzzParseInvitation(f *testing.F) {
	f.Add(Invitation{MDS: []string{"n1:6700", "[fd00::2]:6700"}, token: token{Role: machineRole}}.text())
	f.Fuzz(func(t *testing.T, text string) {
		if i, err := ParseInvitation(text); err == nil && (i.text() != text || len(i.MDS) == 0) {
			t.Errorf("%q is read as %q", text, i.text())
		}
	})
}
