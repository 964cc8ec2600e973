package e2e

import (
	"bytes"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestLargeColdReadsThroughSnapshots, tier.Quick)

// Each snapshot is followed by small writes all over the volume, so a read of 1 MiB has parts in all layers.
func TestLargeColdReadsThroughSnapshots(t *testing.T) {
	t.Parallel()
	const size, request, block, snapshots = 8 << 20, 1 << 20, 4096, 5
	for _, noAIO := range []bool{false, true} {
		t.Run(fmt.Sprint("no-aio=", noAIO), func(t *testing.T) {
			t.Parallel()
			dir, err := os.MkdirTemp("/var/tmp", "e2e-") // tmpfs has everything in the cache
			must(t, err)
			t.Cleanup(func() { os.RemoveAll(dir) })
			c := clusterUpIn(t, dir, "--chunkservers", "1", "--copysets", "1", fmt.Sprint("--chunkserver-flag=--no-aio=", noAIO))
			g := c.serve()
			g.must("volume", "create", "v", "1G")
			conn, source := g.open("v"), rand.NewChaCha8([32]byte{})
			content, random := make([]byte, size), rand.New(source)
			write := func(off, length int) {
				_, _ = source.Read(content[off:][:length])
				must(t, conn.Write(t.Context(), content[off:][:length], uint64(off), 0))
			}
			for off := 0; off < size; off += request {
				write(off, request)
			}
			for i := range snapshots {
				g.must("volume", "snapshot", "create", fmt.Sprint("v@s", i))
				for range 40 {
					write(random.IntN(size/block-12)*block, (1+random.IntN(12))*block)
				}
			}

			evictFiles(t, c.Path("cs1"))
			got := make([]byte, request)
			for off := 0; off < size; off += request {
				must(t, conn.Read(t.Context(), got, uint64(off), 0))
				if !bytes.Equal(got, content[off:][:request]) {
					t.Errorf("the read at %d is wrong", off)
				}
			}
			status, _ := c.status()
			maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", status.Chunkservers[0].PID))
			must(t, err)
			if noAIO && bytes.Contains(maps, []byte("[aio]")) {
				t.Error("the chunkserver has an AIO context, which delays its end")
			}
		})
	}
}

// evictFiles removes the files below a directory from the page cache. A server may delete some of them meanwhile.
func evictFiles(t *testing.T, dir string) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil
		}
		if f, err := os.Open(path); err == nil {
			defer f.Close()
			must(t, f.Sync())
			must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
		}
		return nil
	}))
}
