package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/pki"
)

func TestMDSFoundsOnlyOnceUnlessItIsTold(t *testing.T) {
	notes := t.TempDir()
	c := MDSConfig{DataDir: filepath.Join(t.TempDir(), "mds"), Config: Config{ConfigFile: "/etc/curve/servers/mds.yaml", TLS: pki.Config{Dir: notes}}}
	if err := errors.Join(c.checkFoundedOnce(), FoundCluster(c.DataDir), site.NoteUse(c.DataDir, notes), c.checkFoundedOnce()); err != nil {
		t.Fatal(err)
	}
	if err := FoundCluster(c.DataDir); !errors.Is(err, backend.ErrExists) {
		t.Errorf("a second founding: %v", err)
	}
	if err := os.RemoveAll(c.DataDir); err != nil {
		t.Fatal(err)
	}
	if err := c.checkFoundedOnce(); err == nil || !strings.Contains(err.Error(), "mount its disk") {
		t.Errorf("without its directory: %v", err)
	}
	joining, byHand := c, c
	joining.Join, byHand.ConfigFile = []string{"192.0.2.1:6700"}, ""
	if byHand.checkFoundedOnce() == nil {
		t.Error("an MDS without the package's settings founds a second cluster")
	}
	if err := errors.Join(joining.checkFoundedOnce(), site.ForgetUse(c.DataDir, notes), c.checkFoundedOnce()); err != nil {
		t.Error(err)
	}
}
