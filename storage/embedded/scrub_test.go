package embedded_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

func TestScrubFindsRotThatNobodyReads(t *testing.T) {
	dir := t.TempDir()
	b := openDir(t, dir, embedded.Options{})
	createVolume(t, b, "v", 1)
	lease := openVolume(t, b, "v")
	chunk := allocate(t, b, lease, 0).Chunks[2]
	must(t, write(b, lease, chunk, "kept"))
	closeBackend(t, b)
	files, err := filepath.Glob(filepath.Join(dir, "chunks", "*", "*"))
	must(t, err)
	content, err := os.ReadFile(files[0])
	must(t, err)
	must(t, os.WriteFile(files[0], bytes.Replace(content, []byte("kept"), []byte("lost"), 1), 0o600))

	wait := poll.Wait{Limit: time.Minute, Every: 5 * time.Millisecond}
	named := func() bool {
		troubles := b.Troubles()
		return len(troubles) == 1 && strings.Contains(troubles[0].What, "v, 4096 bytes at offset 131072")
	}
	b = openDir(t, dir, embedded.Options{ScrubEvery: 10 * time.Millisecond})
	wait.Until(t, "the scrub names the block", named)
	closeBackend(t, b)
	b = openDir(t, dir, embedded.Options{ScrubEvery: -1})
	wait.Until(t, "the next start names the block", named)
	must(t, write(b, openVolume(t, b, "v"), chunk, "anew"))
	wait.Until(t, "the problem ends", func() bool { return len(b.Troubles()) == 0 })
}
