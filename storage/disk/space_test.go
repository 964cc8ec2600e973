package disk

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestReserveKeepsTheLastOfADisk(t *testing.T) {
	const mib = 1 << 20
	space := Space{Free: 1000 * mib, Total: 1000 * mib} // 20 MiB are kept
	looks := 0
	r := NewReserve(func() (Space, error) { looks++; return space, nil })
	taken := int64(0)
	for r.Allow(mib) {
		taken += mib
		space.Free -= mib
	}
	if space.Free != 20*mib {
		t.Errorf("%d bytes are left, want the reserve of %d", space.Free, 20*mib)
	}
	if looks > 100 {
		t.Errorf("looked %d times at the disk for %d pieces", looks, taken/mib)
	}
	for _, c := range []struct {
		name  string
		free  int64
		grant bool // of the next MiB
		full  bool
	}{
		{"no more", 20 * mib, false, true},
		{"others take the reserve", 0, false, true},
		{"enough for a little", 22 * mib, true, true},
		{"a quarter of the reserve more", 27 * mib, true, false},
		{"enough for a little, coming from there", 22 * mib, true, false},
	} {
		space.Free = c.free
		r.credit.Store(0)
		if got := r.Allow(mib); got != c.grant {
			t.Errorf("%s: granted: %v", c.name, got)
		}
		if full, _, err := r.Full(); err != nil || (full != "") != c.full {
			t.Errorf("%s: full: %q, %v", c.name, full, err)
		}
	}
	space = Space{}
	if full, _, err := r.Full(); !r.Allow(mib) || full != "" || err != nil {
		t.Errorf("a file system that does not tell its space counts as full: %q, %v", full, err)
	}
}

func TestSpaceIsCountedInFragments(t *testing.T) {
	for name, st := range map[string]unix.Statfs_t{
		"virtiofs":         {Bsize: 1 << 20, Frsize: 4096, Blocks: 10, Bavail: 3},
		"no fragment size": {Bsize: 4096, Blocks: 10, Bavail: 3},
	} {
		if got, want := spaceIn(&st), (Space{Free: 3 * 4096, Total: 10 * 4096}); got != want {
			t.Errorf("%s: %+v, want %+v", name, got, want)
		}
	}
}
