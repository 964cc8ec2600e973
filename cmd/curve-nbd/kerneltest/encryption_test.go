package kerneltest

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
)

const plainText = "the plain text of a claim"

func wantNoPlainText(t *testing.T, path string) {
	t.Helper()
	if found := execute(t, nil, "grep", "-rlaF", plainText, path); found.code != 1 {
		t.Errorf("search for plain text in %s: %+v", path, found)
	}
}

func testRequiredEncryption(t *testing.T) {
	keys, data := t.TempDir(), t.TempDir()
	g := startGateway(t, "--data-dir", data, "--store-key", filepath.Join(keys, "store"))
	g.ok("key", "export", filepath.Join(keys, "export"))
	g.ok("key", "require")
	d := startDriver(g)

	c := d.provision("source", 64, claim{fs: "ext4"})
	sure(0, writeSynced(d.use(c), plainText, 0))(t)
	larger := &csi.CapacityRange{RequiredBytes: 96 << 20}
	sure(d.ControllerExpandVolume(t.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: c.VolumeId, CapacityRange: larger}))(t)
	clone := d.provision("clone", 128, c)
	wantText(t, d.use(clone), plainText)
	d.release(c)
	d.release(clone)
	wantNoPlainText(t, data)
}

// testEncryptedDataDisk runs the commands of docs/guide/encryption.md. A volume of another gateway is the disk, and the
// passphrase is hashed cheaply, since the guest is slow.
func testEncryptedDataDisk(t *testing.T) {
	must(t, "modprobe", "-a", "dm-crypt", "xts", "ecb")
	below, data, key := startGateway(t), t.TempDir(), filepath.Join(t.TempDir(), "disk.key")
	sure(0, os.WriteFile(key, []byte("sesame"), 0o600))(t)
	must(t, "sh", "-ec", `cryptsetup luksFormat --batch-mode --key-file $1 --pbkdf pbkdf2 --pbkdf-force-iterations 1000 $0
cryptsetup open --key-file $1 $0 curve-data
mkfs.ext4 /dev/mapper/curve-data && mount /dev/mapper/curve-data $2`, below.device("disk", "2G"), key, data)
	t.Cleanup(func() { must(t, "sh", "-ec", "umount $0; cryptsetup close curve-data", data) })

	g := startGateway(t, "--data-dir", data)
	sure(0, writeSynced(g.device("v", "16M"), plainText, 0))(t)
	g.ok("unmap", "v")
	g.stop(syscall.SIGTERM)
	g.cmd = nil
	must(t, "grep", "-rqaF", plainText, data)
	wantNoPlainText(t, below.dir)
}
