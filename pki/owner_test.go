package pki

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
)

func TestRootLeavesAKeyToItsOwner(t *testing.T) {
	need.Root(t)
	const service = 65534
	path := filepath.Join(t.TempDir(), authorityKeyFile)
	var now syscall.Stat_t
	err := errors.Join(writeFile(path, []byte("old")), os.Chown(path, service, service), writeFile(path, []byte("new")), syscall.Stat(path, &now))
	if err != nil || now.Uid != service || now.Mode&0o777 != 0o600 {
		t.Errorf("owner %d, mode %o, %v", now.Uid, now.Mode, err)
	}
}
