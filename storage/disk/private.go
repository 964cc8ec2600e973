package disk

import (
	"os"
	"path/filepath"
)

// MakePrivateDir makes a directory that only its owner can enter, unless it exists. Missing parents
// get the usual mode, because other users may need what is beside the directory: the settings in
// /etc/curve are for everyone, and the keys in /etc/curve/tls are not.
func MakePrivateDir(dir string) error {
	if err := os.MkdirAll(filepath.Dir(filepath.Clean(dir)), 0o755); err != nil {
		return err
	}
	return os.MkdirAll(dir, 0o700)
}
