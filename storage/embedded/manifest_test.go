package embedded_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

// withoutChunkFile returns a closed data directory from which the file of a written chunk was removed.
func withoutChunkFile(t *testing.T) (dir string, chunk backend.ChunkRef) {
	dir = t.TempDir()
	b := openDir(t, dir, embedded.Options{})
	createVolume(t, b, "v", 1)
	lease := openVolume(t, b, "v")
	chunk = allocate(t, b, lease, 0).Chunks[0]
	must(t, write(b, lease, chunk, "data"))
	closeBackend(t, b)
	files, _ := filepath.Glob(filepath.Join(dir, "chunks", "*", "*"))
	if len(files) != 1 || os.RemoveAll(filepath.Dir(files[0])) != nil {
		t.Fatalf("cannot remove the chunk files %v", files)
	}
	return dir, chunk
}

func readAfterOpen(t *testing.T, dir string, opts embedded.Options, chunk backend.ChunkRef) error {
	b := openDir(t, dir, opts)
	defer closeBackend(t, b)
	lease := openVolume(t, b, "v")
	return do(b, backend.Op{Kind: backend.OpRead, Volume: lease.Volume.ID, Epoch: lease.Epoch, Chunk: chunk, Len: 4096, Data: make([]byte, 4096)})
}

func TestMissingChunkFileIsAnError(t *testing.T) {
	dir, chunk := withoutChunkFile(t)
	for _, opts := range []embedded.Options{{ReadOnly: true}, {}, {}} {
		if err := readAfterOpen(t, dir, opts, chunk); !errors.Is(err, backend.ErrChecksum) || !strings.Contains(err.Error(), "is missing") {
			t.Errorf("read-only %v: %v", opts.ReadOnly, err)
		}
	}
}

func TestMissingChunkFileIsTroubleBeforeAnyRead(t *testing.T) {
	dir, _ := withoutChunkFile(t)
	for _, opts := range []embedded.Options{{ReadOnly: true}, {}} {
		b := openDir(t, dir, opts)
		testkit.ExpectProblem(t, testkit.ProblemsOf(b.Troubles()), problem.DataLost, "")
		if troubles := b.Troubles(); len(troubles) != 1 || !strings.Contains(troubles[0].What, "is missing") {
			t.Errorf("read-only %v: %v", opts.ReadOnly, troubles)
		}
		closeBackend(t, b)
	}
}

// An older release trims the chunk, leaves the manifest as it is, and fills the lock file with spaces.
func TestChunkThatAnOlderReleaseHasTrimmedIsAHole(t *testing.T) {
	dir, chunk := withoutChunkFile(t)
	lock := filepath.Join(dir, "lock")
	must(t, os.WriteFile(lock, []byte(strings.Repeat(" ", 127)+"\n"), 0o600))
	for _, opts := range []embedded.Options{{ReadOnly: true}, {}, {}} {
		if err := readAfterOpen(t, dir, opts, chunk); err != nil {
			t.Errorf("read-only %v: %v", opts.ReadOnly, err)
		}
	}
	if text, _ := os.ReadFile(lock); !strings.HasSuffix(string(text), "\t\n") || len(text) != 128 {
		t.Errorf("the lock file has no stamp, so every start would forget the manifest: %q", text)
	}
}
