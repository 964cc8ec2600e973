package places

import (
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/storage/disk"
)

// bufferBytes is how much of a payload is written with one call.
const bufferBytes = 1 << 20

// buffers are aligned for direct writes, which the parts of an entry are not. They are never freed; there are at
// most maxWrites for each pool in use.
var buffers struct {
	mu   sync.Mutex
	free [][]byte
}

func getBuffer() []byte {
	buffers.mu.Lock()
	defer buffers.mu.Unlock()
	if len(buffers.free) == 0 {
		buffers.free = slices.Collect(slices.Chunk(disk.HugePage(), bufferBytes))
	}
	last := len(buffers.free) - 1
	b := buffers.free[last]
	buffers.free = buffers.free[:last]
	return b
}

func putBuffer(b []byte) {
	buffers.mu.Lock()
	defer buffers.mu.Unlock()
	buffers.free = append(buffers.free, b)
}
