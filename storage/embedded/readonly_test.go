package embedded_test

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

// crashedDir is a data directory as a crash leaves it: volume "v" is open, its first
// chunk being written. It returns what is written there.
func crashedDir(t *testing.T, dir string) string {
	t.Helper()
	b := openDir(t, filepath.Join(t.TempDir(), "live"), embedded.Options{})
	createVolume(t, b, "v", 2)
	lease := openVolume(t, b, "v")
	chunk := allocate(t, b, lease, 0).Chunks[0]
	must(t, write(b, lease, chunk, "precious"))
	must(t, os.CopyFS(dir, os.DirFS(b.Dir())))
	return read(t, b, lease, chunk)
}

// fingerprint is everything about a tree that a write would change.
func fingerprint(t *testing.T, dir string) (all []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		var sum [sha256.Size]byte
		if !e.IsDir() {
			content, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			sum = sha256.Sum256(content)
		}
		all = append(all, fmt.Sprint(path, info.Mode(), info.ModTime(), sum))
		return nil
	})
	must(t, err)
	return all
}

func wantRescued(t *testing.T, b *embedded.Backend, want string) {
	t.Helper()
	if !b.ReadOnly() {
		t.Error("it does not say that it is read-only")
	}
	before := openVolume(t, b, "v")
	closeVolume(t, b, before)
	lease := openVolume(t, b, "v")
	if lease.Epoch <= before.Epoch {
		t.Errorf("epoch %d after %d", lease.Epoch, before.Epoch)
	}
	_, err := b.Meta().OpenVolume(t.Context(), "v", "another", backend.OpenExclusive)
	wantErr(t, err, backend.ErrBusy, "gw")
	segment, err := b.Meta().Segment(t.Context(), lease.Volume.ID, 0)
	must(t, err)
	if got := read(t, b, lease, segment.Chunks[0]); got != want {
		t.Errorf("read %.20q, want %.20q", got, want)
	}
	wantErr(t, write(b, lease, segment.Chunks[0], "changed!"), backend.ErrReadOnly)
	_, err = b.Meta().AllocateSegment(t.Context(), lease.Volume.ID, lease.Epoch, 1)
	wantErr(t, err, backend.ErrReadOnly)
	_, err = b.Meta().CreateVolume(t.Context(), backend.VolumeSpec{Name: "w", Size: 4096})
	wantErr(t, err, backend.ErrReadOnly)
	closeVolume(t, b, lease)
}

func TestCopyIsReadAndLeftAlone(t *testing.T) {
	for _, c := range []struct{ name, without string }{{"whole", ""}, {"without its lock file", "lock"}, {"without empty directories", "chunks/00"}} {
		t.Run(c.name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "copy")
			want := crashedDir(t, dir)
			if c.without != "" {
				must(t, os.Remove(filepath.Join(dir, c.without)))
			}
			before := fingerprint(t, dir)
			b := openDir(t, dir, embedded.Options{ReadOnly: true})
			wantRescued(t, b, want)
			if troubles := b.Troubles(); len(troubles) > 0 {
				t.Errorf("what was asked for is called a trouble: %v", troubles)
			}
			// Others may read, nobody may write.
			closeBackend(t, openDir(t, dir, embedded.Options{ReadOnly: true}))
			_, err := embedded.Open(dir, embedded.Options{Log: quiet})
			wantErr(t, err, backend.ErrBusy)
			closeBackend(t, b)
			if after := fingerprint(t, dir); c.without != "lock" && !slices.Equal(before, after) {
				t.Errorf("the copy was changed: before\n%s\nafter\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
			}
		})
	}
}

func TestNothingIsMadeToBeRead(t *testing.T) {
	for _, name := range []string{"missing", ""} {
		dir := t.TempDir()
		_, err := embedded.Open(filepath.Join(dir, name), embedded.Options{ReadOnly: true, Log: quiet})
		wantErr(t, err, backend.ErrNotFound, dir)
		if made := tree(t, dir); len(made) > 0 {
			t.Errorf("made %q", made)
		}
	}
}

func TestReadOnlyFileSystemIsATrouble(t *testing.T) {
	mount := mountTmpfs(t, "size=64m")
	dir := filepath.Join(mount, "data")
	want := crashedDir(t, dir)
	remount(t, mount, unix.MS_RDONLY)
	b := openDir(t, dir, embedded.Options{OrReadOnly: true})
	wantRescued(t, b, want)
	testkit.ExpectProblem(t, testkit.ProblemsOf(b.Troubles()), problem.DiskReadOnly, "")
	if troubles := fmt.Sprint(b.Troubles()); !strings.Contains(troubles, dir) || !strings.Contains(troubles, "read-only") {
		t.Errorf("troubles are %q", troubles)
	}
	closeBackend(t, b)
}

// An Update takes pages of the metadata file before it gives any back. How many are free
// depends on what was done before: of these numbers of volumes some leave none.
func TestVolumesAreOpenedAndRemovedWhileTheDiskIsFull(t *testing.T) {
	mount := mountTmpfs(t, "size=64m")
	for volumes := 14; volumes < 20; volumes++ {
		b := openDir(t, filepath.Join(mount, fmt.Sprint(volumes)), embedded.Options{})
		for i := range volumes {
			createVolume(t, b, fmt.Sprint("v", i), 1)
		}
		b.CheckDisk()
		filler := filepath.Join(mount, "filler")
		fillDisk(t, filler)
		b.CheckDisk()
		testkit.ExpectProblem(t, testkit.ProblemsOf(b.Troubles()), problem.DiskFull, "")
		if troubles := fmt.Sprint(b.Troubles()); !strings.Contains(troubles, "disk full") {
			t.Errorf("troubles are %q", troubles)
		}
		for i := range volumes {
			name := fmt.Sprint("v", i)
			closeVolume(t, b, openVolume(t, b, name))
			if _, err := b.Meta().RemoveVolume(t.Context(), name); err != nil {
				t.Fatalf("of %d volumes: %v", volumes, err)
			}
		}
		must(t, os.Remove(filler))
		b.CheckDisk()
		if troubles := b.Troubles(); len(troubles) > 0 {
			t.Errorf("troubles are %v though there is space", troubles)
		}
		closeBackend(t, b)
	}
}
