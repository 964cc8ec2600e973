package hugepage

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestSharedLendsItsMemoryOnce(t *testing.T) {
	s, err := NewShared()
	if err != nil {
		t.Fatal(err)
	}
	other, unmap, err := MapShared(s.File())
	if err != nil {
		t.Fatal(err)
	}
	defer unmap()
	lent := map[int][]byte{}
	for b := s.Get(1 << 20); b != nil; b = s.Get(1 << 20) {
		off, ok := s.Share(b)
		other[off] = 7
		if !ok || lent[off] != nil || b[0] != 7 {
			t.Fatalf("the buffer at %d is lent twice, or not shared", off)
		}
		lent[off] = b
	}
	s.Free(lent[0])
	if len(lent) != SharedBytes>>20 || other[0] != 0 || s.Get(1<<20) == nil {
		t.Errorf("%d buffers were lent, or one that is freed keeps its pages or is not lent again", len(lent))
	}
}

func TestMemoryThatCanShrinkIsNotMapped(t *testing.T) {
	fd, err := unix.MemfdCreate("test", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		t.Fatal(err)
	}
	file := os.NewFile(uintptr(fd), "test")
	defer file.Close()
	if err := file.Truncate(SharedBytes); err != nil {
		t.Fatal(err)
	}
	if _, _, err := MapShared(file); err == nil {
		t.Error("it is mapped")
	}
}
