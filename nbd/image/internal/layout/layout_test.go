package layout

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
)

func FuzzLayout(f *testing.F) {
	need.Tools(f, "qemu-img")
	formats := map[string]string{"qcow2": "cluster_size=512", "vmdk": "zeroed_grain=on", "vpc": "force_size=on", "vdi": "static=off", "qed": "cluster_size=4096", "parallels": "cluster_size=4096"}
	for format, option := range formats {
		path := filepath.Join(f.TempDir(), format)
		if out, err := exec.Command("qemu-img", "create", "-f", format, "-o", option, path, "1M").CombinedOutput(); err != nil {
			f.Fatalf("the seed of %s: %v: %s", format, err, out)
		}
		seed, err := os.ReadFile(path)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		RawSize(data)
		IsVHDFooter(data, 1<<20)
		for format := range formats {
			_ = Check(format, bytes.NewReader(data), int64(len(data)))
			if size := DiskSize(format, data); size < 0 {
				t.Errorf("%s: size %d", format, size)
			}
		}
	})
}
