package health

import (
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/testkit"
)

func TestAViewerWithAWrongClockSeesNoExpiredCertificates(t *testing.T) {
	const year = 365 * 24 * time.Hour
	e := threeMachines(site.Package).edit(func(s *Server) { s.Certificate = &x509.Certificate{NotAfter: now.Add(year / 4)} }, "cs1")
	wantNames(t, "a year later", e.Problems(now.Add(year)), "certificate-expired cs1")
	e.Cluster.ClockAhead = year
	wantNames(t, "a year ahead", e.Problems(now.Add(year)), "")
}

func TestAWrongClockIsOneProblemOfItsMachine(t *testing.T) {
	e := threeMachines(site.Package).
		edit(func(s *Server) { s.Skew = 365 * 24 * time.Hour }, "mds1", "cs1").
		edit(func(s *Server) { s.Skew = -time.Minute }, "cs3")
	all := e.Problems(now)
	wantNames(t, "two wrong clocks", all, "clock-skew n1, clock-skew n3")
	for machine, want := range map[string]string{"n1": "365 days ahead", "n3": "1m0s behind"} {
		if p := testkit.ExpectProblem(t, all, problem.ClockSkew, machine); !strings.Contains(p.What, want) {
			t.Errorf("%q lacks %q", p.What, want)
		}
	}
}
