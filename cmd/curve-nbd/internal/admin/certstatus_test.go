package admin

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/topology"
)

func TestClusterStatusNamesExpiredCertificates(t *testing.T) {
	now := time.Unix(1e9, 0)
	found := expiring([]certified{
		{id: "cs1"},
		{id: "cs2", shown: &x509.Certificate{NotAfter: now.Add(-time.Second)}},
		{id: "cs3", shown: &x509.Certificate{NotAfter: now.AddDate(0, 2, 0)}},
	}, now)
	if len(found) != 1 || !strings.Contains(found[0].What, "cs2 has expired") {
		t.Errorf("problems: %v", found)
	}
}

func TestClusterStatusFindsALostAuthority(t *testing.T) {
	now := time.Unix(1e9, 0)
	signed := func(role identity.Role, age time.Duration) certified {
		issuer := pkix.Name{CommonName: "curve-nbd c1 " + strconv.FormatInt(now.Add(-age).UnixNano(), 36)}
		return certified{role: role, shown: &x509.Certificate{Issuer: issuer}}
	}
	for age, want := range map[time.Duration]int{time.Second: 0, 2 * time.Minute: 1, time.Hour: 0, 2 * time.Hour: 0} {
		if found := lostAuthority([]certified{signed(identity.MDS, time.Hour), signed(identity.Chunkserver, age)}, now); len(found) != want {
			t.Errorf("the chunkserver's authority is %v old: %v", age, found)
		}
	}
}

func TestClusterStatusSaysWhoIsLockedOut(t *testing.T) {
	problems := []topology.Problem{{What: "chunkserver cs1 is unstable"}, {What: "MDS mds2 is down"}, {What: "chunkserver cs10 is offline"}}
	explainLockout(problems, certified{id: "cs1", role: identity.Chunkserver}, "is revoked")
	explainLockout(problems, certified{id: "mds2", role: identity.MDS}, "is of an authority that was forgotten")
	explainLockout(problems, certified{id: "cs10", role: identity.Chunkserver}, "")
	for i, want := range []bool{true, true, false} {
		if strings.Contains(problems[i].Do, "new token") != want {
			t.Errorf("%s: %q", problems[i].What, problems[i].Do)
		}
	}
}
