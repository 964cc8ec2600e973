package places

import (
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/storage/disk"
)

// bufferBytes is how much of a payload is written with one call.
const bufferBytes = 1 << 20

// buffers are the free buffers for direct writes of payloads. A payload must be copied into one, because the parts of
// an entry are not aligned in memory. They lie in huge pages, since a direct write from the small pages of Go's heap
// costs more than the copy. They are never freed; each pool uses at most maxWrites at a time.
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
