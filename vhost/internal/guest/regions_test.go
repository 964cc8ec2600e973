package guest

import (
	"bytes"
	"errors"
	"os"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

func TestOnlyMemoryThatTheClientCouldHaveSentIsReopened(t *testing.T) {
	const readWrite = unix.PROT_READ | unix.PROT_WRITE
	for name, c := range map[string]struct {
		protection, flags, otherUser int
		otherArea                    uint64
		want                         bool
	}{
		"shared":       {readWrite, unix.MAP_SHARED, 0, 0, true},
		"private":      {readWrite, unix.MAP_PRIVATE, 0, 0, false},
		"read-only":    {unix.PROT_READ, unix.MAP_SHARED, 0, 0, false},
		"another user": {readWrite, unix.MAP_SHARED, 1, 0, false},
		"another area": {readWrite, unix.MAP_SHARED, 0, 1 << 40, false},
	} {
		t.Run(name, func(t *testing.T) {
			var area Inflight
			file, fileErr := unix.MemfdCreate("guest", unix.MFD_CLOEXEC)
			memory, mapErr := unix.Mmap(file, 0, 4096, c.protection, c.flags)
			areaFile, about, areaErr := CreateInflight(wire.Inflight{Queues: 1, QueueSize: 8})
			if err := errors.Join(fileErr, mapErr, areaErr, area.Open(about, areaFile, volume.NewLimits(nil, 1, 1<<20))); err != nil {
				t.Fatal(err)
			}
			defer func() { area.Close(); unix.Munmap(memory); unix.Close(file); unix.Close(areaFile) }()
			area.file.inode += c.otherArea
			got, regions := false, []wire.Region{{Size: 4096, Client: uint64(uintptr(unsafe.Pointer(&memory[0])))}}
			err := area.Reopen(os.Getpid(), os.Getuid()+c.otherUser, regions, func(wire.Region, int) error {
				got = true
				return nil
			})
			if got != c.want {
				t.Errorf("reopened: %t, %v", got, err)
			}
		})
	}
}

func FuzzRegionList(f *testing.F) {
	f.Add(wire.Body(uint64(1), wire.Region{Size: 4096}))
	f.Add(wire.Body(uint64(1 << 60)))
	f.Fuzz(func(t *testing.T, stored []byte) {
		if list := decodeRegions(stored); len(list) > MaxRegions || list != nil && !bytes.HasPrefix(stored, wire.Body(uint64(len(list)), list)) {
			t.Errorf("got %v", list)
		}
	})
}

func FuzzMaps(f *testing.F) {
	f.Add([]byte("7f00-8f00 rw-s 00001000 00:01 77 /memfd:guest (deleted)\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if all := parseMaps(bytes.NewReader(text)); len(all) > 1+bytes.Count(text, []byte("\n")) {
			t.Errorf("got %v", all)
		}
	})
}
