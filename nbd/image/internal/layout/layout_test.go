package layout

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func FuzzLayout(f *testing.F) {
	formats := map[string]string{"qcow2": "cluster_size=512", "vmdk": "zeroed_grain=on", "vpc": "force_size=on", "vdi": "static=off", "qed": "cluster_size=4096", "parallels": "cluster_size=4096"}
	for format, option := range formats {
		path := filepath.Join(f.TempDir(), format)
		_ = exec.Command("qemu-img", "create", "-f", format, "-o", option, path, "1M").Run() // without it the seed is empty
		seed, _ := os.ReadFile(path)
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
