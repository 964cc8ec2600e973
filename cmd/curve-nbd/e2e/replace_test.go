//go:build !quick

package e2e

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestReplaceThatCannotWorkLeavesTheGatewayAlone, tier.Faults)

// TestReplaceThatCannotWorkLeavesTheGatewayAlone: once it has let go, there is none to go
// back to.
func TestReplaceThatCannotWorkLeavesTheGatewayAlone(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer taken.Close()
	data, nbd := t.TempDir(), "unix:"+filepath.Join(socketDir(t), "nbd")
	g := serve(t, nil, "--data-dir", data, "--nbd-listen", nbd)
	certificates := t.TempDir()
	must(t, os.WriteFile(filepath.Join(certificates, "ca-cert.pem"), []byte("cut short"), 0o600))
	for name, c := range map[string]struct {
		flags []string
		says  string
	}{
		"another data directory":      {[]string{"--data-dir", t.TempDir()}, data},
		"volumes in RAM":              {[]string{"--memory"}, data},
		"a cluster that is away":      {[]string{"--mds", "127.0.0.1:1"}, "127.0.0.1:1"},
		"damaged certificates":        {[]string{"--data-dir", data, "--nbd-tls", "require", "--tls-dir", certificates}, "ca-cert.pem"},
		"a port that is taken":        {[]string{"--data-dir", data, "--http-listen", taken.Addr().String()}, taken.Addr().String()},
		"a taken port for the API":    {[]string{"--data-dir", data, "--api-listen", taken.Addr().String()}, taken.Addr().String()},
		"no certificates for the API": {[]string{"--data-dir", data, "--api-listen", "127.0.0.1:0", "--tls-dir", certificates}, "ca-cert.pem"},
		"an address of others":        {[]string{"--data-dir", data, "--nbd-listen", "tcp:192.0.2.1:0"}, "192.0.2.1"},
	} {
		if o := g.cli(append([]string{"serve", "--replace"}, c.flags...)...); o.code == 0 || !strings.Contains(o.stderr, c.says) {
			t.Errorf("%s: exit code %d: %s", name, o.code, o.stderr)
		}
	}
	if o := g.cli("health"); o.code != 0 {
		t.Errorf("the gateway did not go on: %s", o.stderr)
	}
}
