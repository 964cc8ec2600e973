package disk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/storage/disk/aio"
)

// TestBatches has real files. Its second half stands for a kernel without AIO.
func TestBatches(t *testing.T) {
	const block, blocks = 4096, 200
	dir, random := t.TempDir(), rand.NewChaCha8([32]byte{})
	var files []File
	var contents [][]byte
	for i := range maxReadFiles + 4 {
		f, err := OS().Create(fmt.Sprint(dir, "/", i))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		content := AlignedBuffer(blocks * block)[:blocks*block]
		_, _ = random.Read(content)
		if err := f.WriteUncached(content, 0); err != nil {
			t.Fatal(err)
		}
		files, contents = append(files, f), append(contents, content)
	}
	for _, name := range []string{"with AIO", "without AIO"} {
		t.Run("each sync has its own outcome "+name, func(t *testing.T) {
			null, err := OS().Open("/dev/null")
			if err != nil {
				t.Fatal(err)
			}
			defer null.Close()
			if errs := SyncTogether([]File{files[0], files[1], null, files[2]}, 2); !slices.Equal(errs, []error{nil, nil, unix.EINVAL, nil}) {
				t.Errorf("got %v, and only the third cannot be synced", errs)
			}
		})
		t.Run("scattered reads "+name, func(t *testing.T) {
			got := AlignedBuffer(blocks * block)[:blocks*block]
			var probe Reads
			probe.Add(files[0], got, 0)
			if errors.Is(probe.Finish(), unix.EINVAL) {
				t.Skip("this file system has no direct IO")
			}
			for _, spread := range []int{2, len(files)} {
				var reads Reads
				var want []byte
				for i := range blocks {
					reads.Add(files[i%spread], got[i*block:][:block], int64(i*block))
					want = append(want, contents[i%spread][i*block:][:block]...)
				}
				if err := reads.Finish(); err != nil || !bytes.Equal(got, want) {
					t.Errorf("the blocks of %d files are wrong: %v", spread, err)
				}
			}
			var reads Reads
			reads.Add(files[0], got[:2*block], (blocks-1)*block)
			reads.Add(files[1], got[2*block:], 0)
			if err := reads.Finish(); err != io.ErrUnexpectedEOF {
				t.Errorf("a read beyond the end: %v", err)
			}
		})
		aio.RefuseBatches()
	}
}
