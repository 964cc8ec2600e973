package identity

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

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
