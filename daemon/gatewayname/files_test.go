package gatewayname

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// A gateway may be the first to need /etc/curve/tls. All users read the settings in /etc/curve.
func TestTheFirstGatewayLeavesTheSettingsReadable(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o022))
	inSite(t, func(s *site) {
		m := s.machine("10.0.0.1")
		settings := filepath.Join(m.disk, "curve")
		m.disk = filepath.Join(settings, "tls") + "/"
		m.start(false)
		for dir, want := range map[string]fs.FileMode{settings: 0o755, m.disk: 0o700} {
			info, err := os.Stat(dir)
			must(t, err)
			if info.Mode().Perm() != want {
				t.Errorf("%s has mode %v, want %v", dir, info.Mode().Perm(), want)
			}
		}
	})
}
