package gateway

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/hugepage"
	"github.com/opencurve/curve-nbd/volume"
)

// MaxBuffer is the size of the largest buffer, in bytes. Front ends serve larger requests piece by
// piece, so that a client which stops in the middle of one keeps little memory.
const MaxBuffer = 1 << 20

// bufferClasses are the sizes, in bytes, that buffers come in. Class 0 is a bare
// permit, for requests without payload.
var bufferClasses = [...]int64{0, 16 << 10, 64 << 10, 256 << 10, MaxBuffer}

// Buffer is memory for one payload. It counts in the limits of client, export and gateway.
type Buffer struct {
	// Data is at least as long as was asked for.
	Data []byte
	// Head is room for the protocol header that goes out in front of Data.
	Head [64]byte
	// free gives the memory of Data back. It is nil for memory of the heap.
	free func()
	// shared says that Data is from the backend.Lender, so the chunkservers of this machine can read and change it.
	shared bool
	size   int64
	pool   *bufferPool
	class  int
	client *volume.Limits // of who has it
	export *volume.Limits
}

// Release returns the buffer, which must not be used afterwards.
func (b *Buffer) Release() {
	client, export, size := b.client, b.export, b.size
	b.client, b.export = nil, nil
	b.pool.put(b)
	export.Release(size)
	client.Release(size)
	b.pool.shares.released()
}

// Voucher is the right to a Buffer. It counts in the same limits, but has no memory yet.
type Voucher struct {
	pool           *bufferPool
	class          int
	client, export *volume.Limits
}

// Postpone trades a buffer whose data will not arrive soon for a Voucher. Fewer buffers then take turns, and they stay in
// the processor's cache. The buffer must not be used afterwards.
func (b *Buffer) Postpone() Voucher {
	v := Voucher{b.pool, b.class, b.client, b.export}
	b.client, b.export = nil, nil
	b.pool.put(b)
	return v
}

// Redeem returns the buffer without waiting. Call it exactly once.
func (v Voucher) Redeem() *Buffer { return v.pool.lend(v.class, v.client, v.export) }

// bufferPool keeps released buffers for the next request, as long as all buffers together stay
// below limit.
type bufferPool struct {
	limit  int64
	shares *shares
	lender backend.Lender // nil if the backend has no memory of its own

	mu   sync.Mutex // guards all below
	held int64      // bytes in buffers out and kept
	// private and shared have the kept buffers of each class.
	private, shared [len(bufferClasses)]bufferStack
}

type bufferStack []*Buffer

// pop returns nil if the stack is empty.
func (s *bufferStack) pop() (b *Buffer) {
	if last := len(*s) - 1; last >= 0 {
		b = (*s)[last]
		*s = slices.Delete(*s, last, last+1)
	}
	return b
}

// classOf returns the smallest class that holds n bytes.
func classOf(n int64) int {
	for i, c := range bufferClasses {
		if n <= c {
			return i
		}
	}
	panic(fmt.Sprintf("gateway: buffer of %d bytes asked for, the largest is %d", n, MaxBuffer))
}

// get waits until the limits of the client and of the export allow a buffer of n bytes,
// and returns one.
func (p *bufferPool) get(ctx context.Context, client, export *volume.Limits, n int64) (*Buffer, error) {
	class := classOf(n)
	size := bufferClasses[class]
	if err := client.Acquire(ctx, size); err != nil {
		return nil, err
	}
	if err := export.Acquire(ctx, size); err != nil {
		client.Release(size)
		return nil, err
	}
	return p.lend(class, client, export), nil
}

// tryGet returns a buffer, or nil where get would wait.
func (p *bufferPool) tryGet(client, export *volume.Limits, n int64) *Buffer {
	class := classOf(n)
	size := bufferClasses[class]
	if !client.TryAcquire(size) {
		return nil
	}
	if !export.TryAcquire(size) {
		client.Release(size)
		return nil
	}
	return p.lend(class, client, export)
}

func (p *bufferPool) lend(class int, client, export *volume.Limits) *Buffer {
	p.mu.Lock()
	b := p.private[class].pop()
	if b == nil {
		p.reserve(bufferClasses[class])
	}
	p.mu.Unlock()
	if b == nil {
		b = &Buffer{size: bufferClasses[class], class: class, pool: p}
		b.Data, b.free = allocate(int(b.size))
	}
	b.client, b.export = client, export
	return b
}

// scratch is a volume.ScratchSource. It takes no permit, because the requests of an encrypted volume count twice.
func (p *bufferPool) scratch(n int64, near bool) volume.Scratch {
	if n > MaxBuffer || near && p.lender == nil {
		return nil
	}
	if !near {
		return (*scratchBuffer)(p.lend(classOf(n), nil, nil))
	}
	b := p.borrow(classOf(n))
	if b == nil {
		return nil
	}
	return (*scratchBuffer)(b)
}

type scratchBuffer Buffer

func (b *scratchBuffer) Bytes() []byte { return b.Data }
func (b *scratchBuffer) Free()         { b.pool.put((*Buffer)(b)) }

// allocate returns private memory, and the function for Buffer.free.
func allocate(n int) ([]byte, func()) {
	if n == MaxBuffer { // The store of a data directory reads directly into it.
		if huge := hugepage.Get(n); huge != nil {
			return slices.Clip(*huge), func() { hugepage.Free(huge) }
		}
	}
	return make([]byte, n), nil
}

// borrow returns a buffer with memory of the lender, or nil if that has none.
func (p *bufferPool) borrow(class int) *Buffer {
	p.mu.Lock()
	b := p.shared[class].pop()
	p.mu.Unlock()
	if b != nil {
		return b
	}
	size := bufferClasses[class]
	data := p.lender.Lend(int(size))
	if data == nil {
		return nil
	}
	p.mu.Lock()
	p.reserve(size)
	p.mu.Unlock()
	return &Buffer{Data: data, free: func() { p.lender.TakeBack(data) }, shared: true, size: size, class: class, pool: p}
}

// share exchanges the memory of a private buffer for that of the lender, if the lender has some.
func (p *bufferPool) share(b *Buffer) {
	other := p.borrow(b.class)
	if other == nil {
		return
	}
	b.Data, other.Data = other.Data, b.Data
	b.free, other.free = other.free, b.free
	b.shared, other.shared = true, false
	p.put(other)
}

// drop gives up a buffer that is not lent. Caller holds mu.
func (p *bufferPool) drop(b *Buffer) {
	p.held -= b.size
	if b.free != nil {
		b.free()
	}
}

// reserve counts a new buffer. It first drops kept buffers, the largest first, so that a change of the request size does
// not double the memory. Caller holds mu.
func (p *bufferPool) reserve(size int64) {
	p.held += size
	for class := len(bufferClasses) - 1; class > 0; class-- {
		for _, kept := range []*bufferStack{&p.private[class], &p.shared[class]} {
			for len(*kept) > 0 && p.held > p.limit {
				p.drop(kept.pop())
			}
		}
	}
}

func (p *bufferPool) put(b *Buffer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.held > p.limit:
		p.drop(b)
	case b.shared:
		p.shared[b.class] = append(p.shared[b.class], b)
	default:
		p.private[b.class] = append(p.private[b.class], b)
	}
}

// heldBytes is the memory in buffers, out and kept.
func (p *bufferPool) heldBytes() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.held
}
