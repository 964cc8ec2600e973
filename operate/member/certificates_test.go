package member

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/health"
	where "github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

// valid returns the roles of the certificates that the first MDS lists, and has not revoked.
func (s *testSite) valid() (roles []string) {
	all, err := pki.List(s.boxes[0].path(tlsDir))
	must(s.t, err)
	for _, c := range all {
		if !c.Revoked {
			roles = append(roles, string(c.Role))
		}
	}
	slices.Sort(roles)
	return roles
}

func (s *testSite) wantValid(when string, roles ...string) {
	s.t.Helper()
	if got := s.valid(); !slices.Equal(got, roles) {
		s.t.Errorf("%s, these certificates are valid: %q, want %q", when, got, roles)
	}
}

func TestWhoLeavesOrFailsToJoinKeepsNoCertificate(t *testing.T) {
	s, _ := newCluster(t, 1)
	for _, noMDS := range []bool{true, false} {
		for _, force := range []bool{true, false} {
			b := s.newBox()
			b.request.NoMDS, b.failing = noMDS, gatewayUnit
			b.refuses(errPlanted, "", func() error { return b.run(b.setUp()) })
			s.wantValid("after a failed join", "mds")
			if s.seats.Data != nil {
				t.Errorf("it still reserves %q", s.seats.Data)
			}
			must(t, b.run(b.setUp()))
			must(t, b.run(b.Leave(t.Context(), force)))
			s.wantValid("after leaving", "mds")
			s.edit(func() { s.members, s.servers = s.members[:1], s.servers[:1] })
		}
	}
}

func TestWhoLeavesAClusterThatIsAwayIsToldWhatToRevoke(t *testing.T) {
	_, boxes := newCluster(t, 2)
	must(t, boxes[0].Stop(t.Context(), mdsUnit))
	b, said := boxes[1], ""
	name := pki.NameToRevoke(b.path(tlsDir))
	b.Say = func(line string) { said += line + "\n" }
	must(t, b.run(b.Leave(t.Context(), true)))
	if !strings.Contains(said, "cert revoke "+name) {
		t.Errorf("it says:\n%s", said)
	}
	must(t, pki.Revoke(boxes[0].path(tlsDir), name, false))
}

func TestAGatewayAloneGetsNoAdminsRights(t *testing.T) {
	s, boxes := newCluster(t, 1)
	text, err := pki.NewGatewayInvitation(boxes[0].path(tlsDir), boxes[0].invitation().MDS, time.Hour)
	must(t, err)
	limited, err := pki.ParseInvitation(text)
	must(t, err)
	for _, invitation := range []pki.Invitation{limited, boxes[0].invitation()} {
		b := s.newBox()
		b.request.GatewayOnly = !invitation.GatewayOnly()
		join := func() error { return b.run(b.Join(t.Context(), invitation, b.request)) }
		b.refuses(plain.ErrUsage, "has no disks", join)
		b.request.Disks = nil
		must(t, join())
		s.wantValid("after joining", "gateway", "mds", "viewer")
		if len(b.units) != 1 || b.signs() {
			t.Errorf("it has\n%s", b.picture())
		}
		b.refuses(plain.ErrUsage, "has no disks", func() error { return b.run(b.AddDisks(t.Context(), []string{b.path("/d1")}, "")) })
		must(t, b.leave())
		s.wantValid("after leaving", "mds")
	}
}

// survey notes a server as the leading MDS would.
func (b *box) survey(id string, s server) {
	text, err := os.ReadFile(s.TLSDir + "/" + s.command() + "-cert.pem")
	must(b.t, err)
	block, _ := pem.Decode(text)
	shown, err := x509.ParseCertificate(block.Bytes)
	must(b.t, err)
	must(b.t, health.StoreServer(b.t.Context(), b.site.ledger, id, health.Server{Role: s.command(), Address: s.Listen, Site: where.Site{Dir: s.DataDir}, Certificate: shown}))
}

// reinstall leaves only the machine's data disks.
func (b *box) reinstall() {
	for unit := range b.units {
		must(b.t, b.Stop(b.t.Context(), unit))
	}
	must(b.t, errors.Join(os.RemoveAll(b.path(serversDir)), os.RemoveAll(b.path(tlsDir)), os.RemoveAll(b.path(mdsDir)), os.RemoveAll(b.path(cacheFile))))
	b.write(gatewayFile, "control: "+b.control+"\n")
}

func TestAMachineThatIsReinstalledAtAnotherAddressKeepsItsChunkserver(t *testing.T) {
	s, boxes := newCluster(t, 2)
	b := boxes[1]
	b.reinstall()
	b.request.Address = s.subnet + "9"
	s.edit(func() { s.members = s.members[:1] }) // mds remove
	must(t, b.run(b.setUp()))
	if mds, chunkservers := s.listed(b); mds != 1 || chunkservers != 1 || len(s.servers) != 2 {
		t.Errorf("the cluster has %v and %v", s.members, s.servers)
	}
}

func TestAReinstalledMachineTakesItsFormerPlace(t *testing.T) {
	s, boxes := newCluster(t, 2)
	records, err := embedded.OpenMemory(embedded.Options{})
	must(t, err)
	defer records.Close()
	s.edit(func() { s.ledger = records.Meta() })
	b := boxes[1]
	before, err := b.read()
	must(t, err)
	b.survey("mds3", before.mds[0])
	b.survey("cs4", before.chunkservers[0])
	b.reinstall()
	s.edit(func() { s.servers[1].Zone = "its former name" })
	must(t, b.run(b.setUp()))
	s.wantValid("after the reinstallation", "mds", "mds")
	if first, now := before.chunkservers[0].Zone, b.chunkserver().Zone; first != pki.HostName() || now != "its former name" {
		t.Errorf("its settings had the zone %q, and have %q", first, now)
	}
	if mds, chunkservers := s.listed(b); mds != 1 || chunkservers != 1 || b.chunkserver().Listen != before.chunkservers[0].Listen || s.members[1].Id == 3 {
		t.Errorf("the cluster has %v and %v", s.members, s.servers)
	}
}
