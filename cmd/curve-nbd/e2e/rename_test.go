//go:build !quick

package e2e

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRename(t *testing.T) {
	t.Parallel()
	const iqn = "iqn.2026-11.io.curve:rename"
	tab := filepath.Join(t.TempDir(), "curvetab")
	line := "+\t/dev/nbd7\tcbd:pool//db/logs_user_\ttimeout=5s\t/mnt\n"
	must(t, os.WriteFile(tab, []byte("# ours\n"+line), 0o644))
	g := serve(t, []string{"CURVE_TAB=" + tab}, "--memory", "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	rename := func(name, newName string) outcome {
		return cli(t, []string{"CURVE_CONTROL=" + g.control, "CURVE_TAB=" + tab}, "volume", "rename", name, newName)
	}
	created := mustJSON[volumeJSON](g, "volume", "create", "db/logs", "--size", "64M")
	g.must("volume", "create", "taken", "--size", "1M")

	conn := g.open("db/logs")
	refused := func(why, name, newName string, code int, says string) {
		t.Helper()
		if o := rename(name, newName); o.code != code || !strings.Contains(o.stderr, says) || o.stdout != "" {
			t.Errorf("%s: exit code %d, want %d, and %q in %q", why, o.code, code, says, o.stderr)
		}
	}
	refused("open", "db/logs", "logs", 4, "open")
	must(t, conn.Disconnect(context.Background()))
	g.awaitNoExports()
	g.must("target", "create", iqn)
	g.must("lun", "add", iqn, "db/logs")
	refused("unit", "db/logs", "logs", 4, "lun rm "+iqn+" 0")
	g.must("lun", "rm", iqn, "0")
	refused("taken", "db/logs", "taken", 5, "taken")
	refused("missing", "db/none", "logs", 3, "db/none")
	refused("bad name", "db/logs", "a b", 2, `" "`)

	if o := rename("db/logs", "logs"); o.code != 0 {
		t.Fatalf("exit code %d: %s", o.code, o.stderr)
	}
	if v := mustJSON[volumeJSON](g, "volume", "info", "logs"); v.ID != created.ID || v.SizeBytes != created.SizeBytes {
		t.Errorf("renamed: %+v, was %+v", v, created)
	}
	if o := g.cli("volume", "info", "db/logs"); o.code != 3 {
		t.Errorf("the old name: exit code %d, want 3", o.code)
	}
	want := "# ours\n" + strings.Replace(line, "cbd:pool//db/logs_user_", "logs", 1)
	if got, err := os.ReadFile(tab); err != nil || string(got) != want {
		t.Errorf("the table of what is mapped at boot is %q, want %q (%v)", got, want, err)
	}
}
