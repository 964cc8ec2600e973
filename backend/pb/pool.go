package pb

import (
	"math/bits"
	"sync"

	"google.golang.org/grpc/mem"
)

// Pool provides the buffers of frames. Unlike gRPC's default pool it does not zero them, because every frame is written
// whole. Its sizes are powers of two plus room for a header, so that a 4 KiB payload does not take 16 KiB.
var Pool mem.BufferPool = &framePool{}

const (
	// headRoom is what each size has beyond a power of two: room for the header of
	// a frame, and for gRPC's own.
	headRoom = 128
	// Sizes from 2^pagedShift on have a page more, so that the payload can begin at a page boundary. Go allocates them
	// in units of 8 KiB, so that takes no more memory.
	pagedShift = 16
	pageBytes  = 4096
	// Sizes are 2^minShift+headRoom to 2^maxShift+headRoom bytes; smaller requests
	// are rounded up, larger ones are not pooled. gRPC does not pool buffers of
	// 1 KiB or less, so the smallest is larger than that.
	minShift = 11
	maxShift = 22
)

type framePool struct {
	sizes [maxShift - minShift + 1]sync.Pool
}

// Get implements mem.BufferPool. The content is undefined.
func (p *framePool) Get(n int) *[]byte {
	i := poolIndex(n)
	if i >= len(p.sizes) {
		b := make([]byte, n)
		return &b
	}
	if b, ok := p.sizes[i].Get().(*[]byte); ok {
		*b = (*b)[:n]
		return b
	}
	b := make([]byte, n, poolSize(i))
	return &b
}

// Put implements mem.BufferPool.
func (p *framePool) Put(b *[]byte) {
	i := poolIndex(cap(*b))
	if i < len(p.sizes) && cap(*b) == poolSize(i) {
		p.sizes[i].Put(b)
	}
}

// poolIndex returns the index of the smallest size that holds n bytes, or len(sizes) or more if none does.
func poolIndex(n int) int {
	if n <= 1<<minShift+headRoom {
		return 0
	}
	i := bits.Len(uint(n-headRoom-1)) - minShift
	if n <= poolSize(i-1) {
		return i - 1
	}
	return i
}

// poolSize returns the capacity of the buffers with an index.
func poolSize(i int) int {
	if minShift+i >= pagedShift {
		return 1<<(minShift+i) + headRoom + pageBytes
	}
	return 1<<(minShift+i) + headRoom
}
