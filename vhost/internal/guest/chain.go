package guest

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// maxChain bounds the descriptors of a request, as QEMU does. The specification's bound is the size of the queue, but
// Windows exceeds that.
const maxChain = 1024

// ErrOutside is the error of a chain with a part that is in no region.
var ErrOutside = errors.New("outside of the guest's shared memory")

// Chain has the buffers of one request. It holds guest addresses instead of pointers, so the memory may be remapped
// while the request waits.
type Chain struct {
	// Out is what the guest sends, and In is its room for the answer, without the status byte.
	Out, In Buffers
	// Status is the address of the last byte of the chain.
	Status uint64

	segments []segment
}

type segment struct {
	address uint64
	size    int
}

// Buffers are ranges of guest memory, which are used up from the front.
type Buffers struct {
	// Len is how many bytes are left.
	Len  int64
	rest []segment
}

// Read fills p. It returns false if too few bytes are left, or if some are not in the guest's memory.
func (b *Buffers) Read(m *Memory, p []byte) bool {
	for len(p) > 0 {
		address, n := b.next(len(p))
		if n == 0 || !m.Read(p[:n], address) {
			return false
		}
		p = p[n:]
	}
	return true
}

// Write is the counterpart of Read.
func (b *Buffers) Write(m *Memory, p []byte) bool {
	for len(p) > 0 {
		address, n := b.next(len(p))
		if n == 0 || !m.Write(address, p[:n]) {
			return false
		}
		p = p[n:]
	}
	return true
}

// next uses up to limit bytes of the first segment. n is 0 if nothing is left.
func (b *Buffers) next(limit int) (address uint64, n int) {
	if b.Len == 0 {
		return 0, 0
	}
	s := &b.rest[0]
	address, n = s.address, min(s.size, limit)
	s.address, s.size, b.Len = address+uint64(n), s.size-n, b.Len-int64(n)
	if s.size == 0 {
		b.rest = b.rest[1:]
	}
	return address, n
}

// DropBuffers keeps only the status address, and frees the memory of a long chain.
func (c *Chain) DropBuffers() {
	const kept = 8
	c.Out, c.In = (Buffers{}), (Buffers{})
	if cap(c.segments) > kept {
		c.segments = nil
	}
}

// Walk reads the chain that begins with a descriptor. After an error the request cannot even be answered.
func (r *Ring) Walk(head uint16, c *Chain) error {
	*c = Chain{segments: c.segments[:0]}
	var table, tableLen uint64 // of the indirect descriptors, once the chain has come to them
	index, outs := head, 0
	for range maxChain + 1 {
		var desc [wire.DescSize]byte
		switch at := uint64(index) * wire.DescSize; {
		case tableLen == 0 && index < r.size:
			desc = [wire.DescSize]byte(r.desc[at:])
		case at+wire.DescSize > tableLen:
			return fmt.Errorf("descriptor %d is outside of its table", index)
		case !r.memory.Read(desc[:], table+at):
			return fmt.Errorf("descriptor %d is %w", index, ErrOutside)
		}
		le := binary.LittleEndian
		address, size, flags := le.Uint64(desc[:]), le.Uint32(desc[8:]), le.Uint16(desc[12:])
		switch {
		case flags&wire.DescIndirect != 0 && (tableLen != 0 || size == 0):
			return errors.New("a table of indirect descriptors is empty, or names another one")
		case flags&wire.DescIndirect != 0:
			table, tableLen, index = address, uint64(size), 0
			continue
		case size == 0:
		case flags&wire.DescWrite != 0:
			c.segments, c.In.Len = append(c.segments, segment{address, int(size)}), c.In.Len+int64(size)
		case c.In.Len > 0:
			return errors.New("a buffer to read follows a buffer to write")
		default:
			c.segments, c.Out.Len, outs = append(c.segments, segment{address, int(size)}), c.Out.Len+int64(size), outs+1
		}
		if flags&wire.DescNext == 0 {
			return c.split(outs, r.memory)
		}
		index = le.Uint16(desc[14:])
	}
	return fmt.Errorf("a request has more than %d descriptors, or a loop", maxChain)
}

// split gives the first segments to Out, and the others to In and Status.
func (c *Chain) split(outs int, m *Memory) error {
	if c.In.Len == 0 {
		return errors.New("a request has no room for its status")
	}
	last := &c.segments[len(c.segments)-1]
	last.size--
	c.In.Len--
	c.Out.rest, c.In.rest, c.Status = c.segments[:outs], c.segments[outs:], last.address+uint64(last.size)
	if len(m.at(c.Status, 1)) == 0 {
		return fmt.Errorf("the status of a request is at %#x, %w", c.Status, ErrOutside)
	}
	return nil
}
