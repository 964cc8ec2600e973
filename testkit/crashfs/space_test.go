package crashfs

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

func TestSetFreeBoundsNewSpaceOnly(t *testing.T) {
	fs := New(Options{})
	f, err := fs.Create("/f")
	if err != nil {
		t.Fatal(err)
	}
	write := func(off int64, want error, free int64) {
		t.Helper()
		if _, err := f.WriteAt(make([]byte, 512), off); !errors.Is(err, want) || fs.Free() != free {
			t.Fatalf("write at %d: %v with %d bytes free, want %v with %d", off, err, fs.Free(), want, free)
		}
	}
	write(0, nil, -1)
	fs.SetFree(512)
	write(512, nil, 0)
	write(1024, unix.ENOSPC, 0)
	write(0, nil, 0)
	fs.SetFree(-1)
	write(1024, nil, -1)
}
