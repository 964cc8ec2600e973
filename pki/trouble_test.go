package pki

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
)

func TestACertificateThatRunsOutIsATrouble(t *testing.T) {
	s := newSite(t)
	server := s.join(Chunkserver)
	own := server.source.current.Load().own.Leaf
	if !own.Equal(s.first.Shown(t.Context(), Chunkserver, server.address)) {
		t.Error("others do not see the server's certificate")
	}
	testkit.ExpectProblem(t, testkit.ProblemsOf(server.Troubles(own.NotAfter.Add(-day))), problem.CertificateExpiring, "")
	testkit.ExpectProblem(t, testkit.ProblemsOf(server.Troubles(own.NotAfter.Add(time.Second))), problem.CertificateExpired, "")
	for left, want := range map[time.Duration]string{serverLife/3 - time.Hour: "[]", 28 * day: "is not renewed", -time.Second: "has expired"} {
		if got := fmt.Sprint(server.Troubles(own.NotAfter.Add(-left))); !strings.Contains(got, want) {
			t.Errorf("%v left: %s, want %q", left, got, want)
		}
	}
}

func TestAClusterKeepsItsAuthorityAgainstOneOfOtherTools(t *testing.T) {
	s := newSite(t)
	gateway, a := s.join(Gateway), authorityIn(t, s.first.dir)
	template := *a.certificate
	template.URIs = nil
	foreign, err := sign(&template, &template, a.key.Public(), a.key)
	must(t, err)
	path := filepath.Join(gateway.dir, authorityFile)
	must(t, writeFile(path, encodeCertificates(foreign)))
	gateway.source.refresh()
	gateway.source.refresh()
	must(t, gateway.reaches(t, s.first))
	if got := fmt.Sprint(gateway.Troubles(time.Now())); !strings.Contains(got, "other tools") {
		t.Errorf("troubles: %s", got)
	}
	testkit.ExpectProblem(t, testkit.ProblemsOf(gateway.Troubles(time.Now())), problem.CertificateUnusable, "")
	must(t, writeFile(path, encodeCertificates(a.certificate)))
	gateway.source.refresh()
	if got := gateway.Troubles(time.Now()); got != nil {
		t.Errorf("with the old files: %v", got)
	}
}

func TestARunningServerStaysInItsCluster(t *testing.T) {
	s := newSite(t)
	gateway := s.join(Gateway)
	must(t, os.RemoveAll(gateway.dir))
	_, err := Found(gateway.dir)
	must(t, err)
	gateway.source.refresh()
	gateway.source.refresh()
	must(t, gateway.reaches(t, s.first))
	if got := fmt.Sprint(gateway.Troubles(time.Now())); !strings.Contains(got, "another cluster") {
		t.Errorf("troubles: %s", got)
	}
}
