package site

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAnEmptyDirectoryIsRefusedWhileItsDiskIsMissing(t *testing.T) {
	notes, disk := t.TempDir(), Resolve(t.TempDir())+"/disk 1"
	dir := disk + "/chunks"
	system := Mount{Point: "/", Device: "8:1", root: "/"}
	without := Mounts{mounts: []Mount{system}}
	sandboxed := Mounts{mounts: []Mount{system, {Point: dir, Device: "8:16", root: "/chunks"}, {Point: disk, Device: "8:16", root: "/"}}}
	replaced := Mounts{mounts: []Mount{system, {Point: disk, Device: "8:32", root: "/"}}}
	inFstab := Mounts{mounts: without.mounts, wanted: parseFstab("# disks\n/dev/sdb " + strings.ReplaceAll(disk, " ", `\040`) + "/ ext4 nofail 0 2\r\n")}
	want := func(table Mounts, says string) {
		t.Helper()
		if err := table.Check(dir, notes); (err == nil) != (says == "") || err != nil && !strings.Contains(err.Error(), says) {
			t.Errorf("got %v, want %q", err, says)
		}
	}
	want(without, "")
	want(inFstab, "mount "+disk+", or")
	if err := sandboxed.Remember(dir, notes); err != nil {
		t.Fatal(err)
	}
	want(without, "mount it on "+disk+" as before")
	want(replaced, "")
	if err := os.MkdirAll(dir+"/log", 0o700); err != nil {
		t.Fatal(err)
	}
	want(without, "") // the data was moved to the system disk
}

func TestFileSystemThatLosesSyncedDataIsRefused(t *testing.T) {
	for says, m := range map[string]Mount{
		"nobarrier":      {Type: "ext4", Options: map[string]string{"nobarrier": ""}},
		"data=writeback": {Type: "ext4", Options: map[string]string{"data": "writeback"}},
		"nfs4":           {Type: "nfs4"},
	} {
		m.Point, m.Device = "/", "8:1"
		if err := (Mounts{mounts: []Mount{m}}).Check(t.TempDir(), t.TempDir()); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", says, err)
		}
	}
}

func FuzzParseFstab(f *testing.F) {
	f.Add("UUID=1 /srv/a\\040b xfs defaults\n/swap none swap sw\n#\n")
	f.Fuzz(func(t *testing.T, text string) {
		for _, point := range parseFstab(text) {
			if !filepath.IsAbs(point) {
				t.Errorf("mount point %q", point)
			}
		}
	})
}
