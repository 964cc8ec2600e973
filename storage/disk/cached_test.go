package disk

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/testkit/need"
)

func TestDirectReadSeesDirtyPagesAndCachesNothing(t *testing.T) {
	const mib = 1 << 20
	t.Setenv("TMPDIR", "/var/tmp") // tmpfs has everything in the cache
	for _, withMincore := range []bool{false, true} {
		fsys := &osFS{}
		fsys.noCachestat.Store(withMincore)
		created, err := fsys.Create(filepath.Join(t.TempDir(), "f"))
		if err != nil {
			t.Fatal(err)
		}
		f := created.(*osFile)
		defer f.Close()
		if kind := f.kind(); kind != unix.EXT4_SUPER_MAGIC && kind != unix.XFS_SUPER_MAGIC {
			need.Missing(t, "/var/tmp is neither ext4 nor XFS")
		}
		want, got := append(AlignedBuffer(mib), bytes.Repeat([]byte("old."), mib/4)...), AlignedBuffer(mib)[:mib]
		_, stored := f.WriteDirect(want, 0)
		_, changed := f.WriteAt(want[:copy(want, bytes.Repeat([]byte("new."), mib/16))], 0)
		if err := errors.Join(stored, changed); err != nil {
			t.Fatal(err)
		}
		if dirty, all := f.Uncached(100, 5000), f.Uncached(0, mib); dirty != 0 || all != mib*3/4 {
			t.Errorf("mincore %v: the cache lacks %d of the dirty bytes and %d of all, want 0 and three quarters", withMincore, dirty, all)
		}
		if err := readDirect(f, got, 0); err != nil || !bytes.Equal(got, want) {
			t.Errorf("a direct read returns other data than was written: %v", err)
		}
		if n := f.Uncached(mib/2, mib/2); n != mib/2 {
			t.Errorf("a direct read has cached %d bytes", mib/2-n)
		}
		if err := readDirect(f, got, 4096); err == nil {
			t.Error("a direct read beyond the end succeeds")
		}
	}
}

func TestCachedPagesAreSeenThroughOverlayFS(t *testing.T) {
	merged := t.TempDir()
	layers := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", t.TempDir(), t.TempDir(), t.TempDir())
	if err := unix.Mount("overlay", merged, "overlay", 0, layers); err != nil {
		need.Missing(t, "cannot mount overlayfs: %v", err)
	}
	defer unix.Unmount(merged, unix.MNT_DETACH)
	f, err := OS().Create(filepath.Join(merged, "f"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(make([]byte, 1<<20), 0); err != nil {
		t.Fatal(err)
	}
	if n := f.(*osFile).Uncached(0, 1<<20); n != 0 {
		t.Errorf("the cache is said to lack %d bytes that have just been written", n)
	}
}

func readDirect(f *osFile, p []byte, off int64) error {
	fd, err := f.OpenDirect()
	if err != nil {
		return err
	}
	direct := &osFile{fd: fd}
	defer direct.Close()
	_, err = direct.ReadAt(p, off)
	return err
}

func TestHolesEndWhereDataBegins(t *testing.T) {
	const mib = 1 << 20
	t.Setenv("TMPDIR", "/var/tmp")
	created, err := OS().Create(filepath.Join(t.TempDir(), "f"))
	if err != nil {
		t.Fatal(err)
	}
	f := created.(*osFile)
	defer f.Close()
	if kind := f.kind(); kind != unix.EXT4_SUPER_MAGIC && kind != unix.XFS_SUPER_MAGIC {
		need.Missing(t, "/var/tmp is neither ext4 nor XFS")
	}
	if _, err := f.WriteAt([]byte("data"), 8*mib); err != nil {
		t.Fatal(err)
	}
	for _, when := range []string{"before the sync", "after the sync"} {
		for _, c := range []struct{ off, hole int64 }{{0, 4 * mib}, {6 * mib, 2 * mib}, {8 * mib, 0}, {9 * mib, 4 * mib}} {
			if hole := f.HoleAt(c.off, 4*mib); hole != c.hole {
				t.Errorf("%s: the hole at %d has %d bytes, want %d", when, c.off, hole, c.hole)
			}
		}
		if err := f.SyncData(); err != nil {
			t.Fatal(err)
		}
	}
}
