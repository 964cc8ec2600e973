package chunkserver

import (
	"testing"
	"unsafe"

	"github.com/opencurve/curve-nbd/backend/pb"
)

func TestBufferOfALargeReadSuitsDirectIO(t *testing.T) {
	for size := 64 << 10; size <= 4<<20; size *= 2 {
		start := dataStart(int64(size))
		buf := *pb.Pool.Get(start + size)
		if address := uintptr(unsafe.Pointer(&buf[start])); address%4096 != 0 {
			t.Errorf("the data of a read of %d bytes begins at %#x, which is no page boundary", size, address)
		}
		if cap(buf) >= 2*size {
			t.Errorf("a read of %d bytes takes a buffer of %d", size, cap(buf))
		}
	}
}
