package csidriver

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/testkit/need"
)

func TestPassphraseOutlastsTheDriverUntilItsVolumeIsUnstaged(t *testing.T) {
	dir, err := os.MkdirTemp("/dev/shm", "passphrases")
	must(t, err)
	defer os.RemoveAll(dir)
	first, next := &passphrases{dir: dir + "/p"}, &passphrases{dir: dir + "/p"}
	must(t, first.keep("v", "sesame\n"))
	if file, err := os.Stat(dir + "/p/v"); err != nil || file.Mode() != 0o600 || next.get("v") != "sesame\n" {
		t.Errorf("the next driver has %q, from %v, %v", next.get("v"), file, err)
	}
	must(t, next.forget("v"))
	if left, _ := os.ReadDir(dir + "/p"); len(left) > 0 || next.get("v") != "" {
		t.Errorf("%v is left", left)
	}
}

func TestPassphraseIsNeverWrittenToADisk(t *testing.T) {
	dir, err := os.MkdirTemp("/var/tmp", "passphrases")
	must(t, err)
	defer os.RemoveAll(dir)
	var on unix.Statfs_t
	must(t, unix.Statfs(dir, &on))
	if on.Type == unix.TMPFS_MAGIC {
		need.Missing(t, "/var/tmp is on no disk")
	}
	p := &passphrases{dir: dir}
	err = p.keep("v", "sesame")
	if left, _ := os.ReadDir(dir); err == nil || len(left) > 0 || p.get("v") != "sesame" {
		t.Errorf("got %v, the files %v, and %q", err, left, p.get("v"))
	}
}
