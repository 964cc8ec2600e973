package pki

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestAServerIsRenewedOnceItShowsItsCertificate(t *testing.T) {
	s := newSite(t)
	server := s.join(Chunkserver)
	must(t, Renew(s.first.dir))
	s.eachLearns("a new authority")
	holdsUp := func() bool {
		err := checkAllRenewed(s.first.dir, s.first.source.current.Load().trust)
		return errors.Is(err, backend.ErrBusy) && strings.Contains(err.Error(), server.name().Name)
	}
	inTheWay := filepath.Join(server.dir, revokedFile)
	must(t, os.Mkdir(inTheWay, 0o700))
	if err := server.refresh(t.Context(), []string{s.first.address, "127.0.0.1:0"}); !strings.Contains(fmt.Sprint(err), inTheWay) {
		t.Fatalf("the error does not name the cause: %v", err)
	}
	if !holdsUp() {
		t.Error("a server that could not store its certificate counts as renewed")
	}
	must(t, os.Remove(inTheWay))
	s.eachLearns("stored")
	s.eachLearns("shown")
	if holdsUp() {
		t.Error("a server that shows its new certificate does not count as renewed")
	}
}

func TestANewTokenLetsALockedOutServerInAgain(t *testing.T) {
	for role, why := range map[Role]string{Gateway: "revoked", Chunkserver: "forgotten", MDS: "forgotten"} {
		t.Run(string(role), func(t *testing.T) {
			s := newSite(t)
			server := s.join(role)
			rejoin := func(life time.Duration) {
				must(t, join(t.Context(), server.dir, s.token(role, life), s.mds, optionsOf(role)))
				server.source.refresh()
			}
			lockedOut := func() string { return s.first.LockedOut(s.first.Shown(t.Context(), role, server.address)) }
			name := server.name()
			rejoin(time.Hour)
			if server.name() != name || lockedOut() != "" {
				t.Fatalf("a good certificate: now that of %v, %q", server.name(), lockedOut())
			}
			if why == "revoked" {
				must(t, Revoke(s.first.dir, name.Name, false))
			} else {
				must(t, errors.Join(Renew(s.first.dir), Forget(s.first.dir, true)))
			}
			s.first.source.refresh()
			rejoin(-time.Minute)
			if !strings.Contains(lockedOut(), why) {
				t.Errorf("with an expired token: %q, want %q", lockedOut(), why)
			}
			rejoin(time.Hour)
			s.eachLearns("with a new token")
		})
	}
}
