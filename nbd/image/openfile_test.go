package image

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

func TestNamedPipeThatNobodyOpensIsGivenUp(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "pipe")
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(10*time.Millisecond, cancel)
	if _, err := Open(ctx, pipe, OpenOptions{}); !errors.Is(err, context.Canceled) {
		t.Errorf("%v, want context.Canceled", err)
	}
	f, err := os.OpenFile(pipe, os.O_RDWR, 0) // for the open that still waits
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
}

func TestRawImageThatAMachineWritesIsRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), "vm.raw")
	if err := os.WriteFile(path, make([]byte, 4096), 0o600); err != nil {
		t.Fatal(err)
	}
	machine, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	lock := unix.Flock_t{Type: unix.F_RDLCK, Start: 101, Len: 1} // as QEMU has it
	if err := unix.FcntlFlock(machine.Fd(), unix.F_OFD_SETLK, &lock); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), path, OpenOptions{}); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("%v, want ErrBusy", err)
	}
	machine.Close()
	i, err := Open(t.Context(), path, OpenOptions{})
	if err != nil {
		t.Fatal(err)
	}
	i.Close(t.Context())
}

func TestFileThatIsCutShortIsNoHole(t *testing.T) {
	path := filepath.Join(t.TempDir(), "download")
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if err := file.Truncate(10 << 20); err != nil {
		t.Fatal(err)
	}
	f, err := NewFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if _, zeros, err := f.Extent(t.Context(), 0); err != nil || !zeros {
		t.Errorf("a hole: zeros %v, %v", zeros, err)
	}
	if err := file.Truncate(5 << 20); err != nil {
		t.Fatal(err)
	}
	if _, _, err := f.Extent(t.Context(), 0); err == nil {
		t.Error("what was cut off is taken for zeros")
	}
}

func TestWhatAKilledExportLeftIsRemoved(t *testing.T) {
	path := filepath.Join(t.TempDir(), "vm [1].raw")
	lives, err := CreateFile(t.Context(), path, Raw, 4096, false)
	if err != nil {
		t.Fatal(err)
	}
	defer lives.Abandon()
	killed := filepath.Join(filepath.Dir(path), ".vm [1].raw.partial-1")
	if err := os.Mkdir(killed, 0o700); err != nil {
		t.Fatal(err)
	}
	old := time.Now().Add(-time.Hour)
	for _, dir := range []string{killed, lives.dir} {
		if err := os.Chtimes(dir, old, old); err != nil {
			t.Fatal(err)
		}
	}
	next, err := CreateFile(t.Context(), path, Raw, 4096, false)
	if err != nil {
		t.Fatal(err)
	}
	defer next.Abandon()
	if _, err := os.Stat(killed); !os.IsNotExist(err) {
		t.Errorf("it is still there: %v", err)
	}
	if _, err := os.Stat(lives.dir); err != nil {
		t.Errorf("one that is under way was taken: %v", err)
	}
}
