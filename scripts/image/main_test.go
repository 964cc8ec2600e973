package main

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

func TestImageRunsTheToolsOfTheDriverAndTheChart(t *testing.T) {
	file, root := filepath.Join(t.TempDir(), "image.tar"), t.TempDir()
	if err := build("/bin/true", "../../LICENSE", file, "localhost/test:1"); err != nil {
		t.Fatal(err)
	}
	image, err := tarball.ImageFromPath(file, nil)
	if err != nil {
		t.Fatal(err)
	}
	config, err := image.ConfigFile()
	if err != nil {
		t.Fatal(err)
	}
	unpack := exec.Command("tar", "-xC", root)
	unpack.Stdin = mutate.Extract(image)
	use := exec.Command("unshare", "--map-root-user", "--root", root, "sh", "-exc", `
		curve-nbd; truncate -s 300M disk; mkfs.ext4 -q disk; e2fsck -fp disk; resize2fs disk; blkid -p disk
		for tool in mkfs.xfs xfs_growfs mount umount fsck blockdev cryptsetup modprobe curl; do $tool -V; done
		test -s /etc/ssl/certs/ca-certificates.crt; test -s /usr/share/doc/curve-nbd/THIRD-PARTY-NOTICES`)
	use.Env = append(config.Config.Env, "EXT2FS_NO_MTAB_OK=1") // there is no /proc
	for _, cmd := range []*exec.Cmd{unpack, use} {
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", cmd.Path, err, out)
		}
	}
}
