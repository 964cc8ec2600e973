// Package bulk gives a large write one buffer and one checksum pass on each replica.
//
// Read receives the write, and computes the CRC-32C of each 4 KiB block while that block is in the processor's cache.
// Blocks are counted from the end, because the payload is the last field of a client's frame and of a raft entry. The
// checksum of each raft message follows from these sums. If the write ends on a block boundary of its chunk, they are
// also the sums that its places on disk and the chunk's checksum table need.
//
// Raft passes on only a []byte, so a buffer is recognised by the address of its last byte. The functions accept any
// other slice too. The garbage collector frees a buffer. Only Prepend may change it.
package bulk

import (
	"io"
	"runtime"
	"sync"
	"unsafe"
	"weak"

	"github.com/opencurve/curve-nbd/internal/blocksum"
)

const (
	// MinBytes is the size from which a buffer saves more than it costs.
	MinBytes = 64 << 10
	// blockBytes is the unit of checksums.
	blockBytes = 4096
	// headRoom is how many bytes Prepend may use in front of what was read.
	headRoom = 128
	// stepBytes are read and then summed. They fit the second-level cache.
	stepBytes = 256 << 10
)

// buffer describes the memory of a Read without keeping it alive.
type buffer struct {
	first weak.Pointer[byte]
	size  int
	// sums are the checksums of the last blocks.
	sums []uint32
	// taken means that Prepend has put a header into the buffer.
	taken bool
}

var (
	// mu guards buffers and their fields.
	mu sync.Mutex
	// buffers is indexed by the address behind the last byte.
	buffers = map[uintptr]*buffer{}
)

func endOf(p []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(p))) + uintptr(len(p)) }

// Read returns the next n bytes of r. They are in a buffer if n is at least MinBytes.
func Read(r io.Reader, n int) ([]byte, error) {
	if n < MinBytes {
		p := make([]byte, n)
		_, err := io.ReadFull(r, p)
		return p, err
	}
	memory := make([]byte, headRoom+n)
	p, sums := memory[headRoom:], make([]uint32, 0, n/blockBytes)
	for read, summed := 0, n%blockBytes; read < n; {
		got, err := io.ReadFull(r, p[read:min(summed+stepBytes, n)])
		if err != nil {
			return nil, err
		}
		read += got
		sums, summed = blocksum.Append(sums, p[summed:read]), read
	}
	register(memory, sums)
	return p, nil
}

func register(memory []byte, sums []uint32) {
	b := &buffer{first: weak.Make(&memory[0]), size: len(memory), sums: sums}
	mu.Lock()
	defer mu.Unlock()
	buffers[endOf(memory)] = b
	runtime.AddCleanup(&memory[0], func(end uintptr) {
		mu.Lock()
		defer mu.Unlock()
		if buffers[end] == b { // a newer buffer may have the address already
			delete(buffers, end)
		}
	}, endOf(memory))
}

// find returns the buffer that ends with p, and its memory. Caller holds mu.
func find(p []byte) (*buffer, []byte) {
	if b := buffers[endOf(p)]; b != nil {
		if first := b.first.Value(); first != nil { // otherwise p reuses the address of a freed buffer
			return b, unsafe.Slice(first, b.size)
		}
	}
	return nil, nil
}

func (b *buffer) sumsWithin(p []byte) []uint32 { return b.sums[max(len(b.sums)-len(p)/blockBytes, 0):] }

// Sums returns the checksums of the last blocks of p, as far as they are known. The caller must not change them.
func Sums(p []byte) []uint32 {
	if len(p) < MinBytes {
		return nil
	}
	mu.Lock()
	defer mu.Unlock()
	if b, _ := find(p); b != nil {
		return b.sumsWithin(p)
	}
	return nil
}

// Prepend returns append(header, payload...). The first call for a buffer does not copy the payload, but overwrites
// the bytes in front of it.
func Prepend(header, payload []byte) []byte {
	if joined := take(payload, len(header)); joined != nil {
		copy(joined, header)
		return joined
	}
	return append(header, payload...)
}

// take returns the payload with n more bytes in front, or nil.
func take(payload []byte, n int) []byte {
	mu.Lock()
	defer mu.Unlock()
	b, memory := find(payload)
	if b == nil || b.taken || n+len(payload) > len(memory) {
		return nil
	}
	b.taken, b.sums = true, b.sumsWithin(payload)
	return memory[len(memory)-len(payload)-n:]
}
