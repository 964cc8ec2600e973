package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestMDSRunByHandFoundsNoSecondCluster, tier.Quick)

func TestMDSRunByHandFoundsNoSecondCluster(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "mds")
	args := []string{"mds", "--data-dir", dir, "--listen", freeAddress(t), "--tls", "off", "--tls-dir", filepath.Join(t.TempDir(), "tls")}
	first := launch(t, nil, args...)
	first.address("mds")
	first.stop()
	must(t, os.RemoveAll(dir))
	wantExit(t, cli(t, nil, args...), exitUsage, "does not found a second cluster")
	wantExit(t, cli(t, nil, "mds", "init", "--data-dir", dir), 0, "")
	launch(t, nil, args...).address("mds")
}
