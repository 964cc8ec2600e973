//go:build !quick

package e2e

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestCopyRefusesANameThatIsTaken(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory", "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	for _, name := range []string{"source", "db/pg/wal", "db/new.partial-1"} {
		g.must("volume", "create", name, "--size", "1M")
	}
	defer g.open("db/new.partial-1").Close()
	for name, want := range map[string]string{"db": "is a directory, with", "/db/pg": "is a directory, with", "db/new": "another command fills it"} {
		if o := g.cli("volume", "copy", "source", name); o.code == 0 || !strings.Contains(o.stderr, want) {
			t.Errorf("to %s: exit code %d: %s", name, o.code, o.stderr)
		}
	}
	g.must("volume", "copy", "source", "db/ne")
}
