package guest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"unsafe"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// maxRingSize is the most entries that a queue may have, as in QEMU.
const maxRingSize = 1024

// The layout of a split virtqueue (Virtio 1.2, 2.7). The guest writes the first ring, and the gateway the second.
//
//	available: | flags:2 | index:2 | size × head:2            | used event:2      |
//	used:      | flags:2 | index:2 | size × (head:4 length:4) | available event:2 |
const (
	indexAt, entriesAt    = 2, 4
	availEntry, usedEntry = 2, 8
	eventSize             = 2
	// quiet, in the flags of either ring, asks the other side to send no notifications.
	quiet = 1
)

// ErrUnshared is the error of a ring that the gateway cannot see.
var ErrUnshared = errors.New("the guest's memory is not shared: give QEMU a memory-backend-memfd with share=on, or libvirt a <memoryBacking> with <access mode='shared'/>")

// Ring is a virtqueue, for one goroutine at a time.
type Ring struct {
	// Next is the index in the available ring of the next request to take.
	Next uint16
	// Address is where the ring is. Locate must follow a change of anything but its Flags and Log.
	Address wire.VringAddr

	memory     *Memory
	size       uint16
	eventIndex bool
	// The three parts are nil while the ring is not in the memory.
	desc, avail, used []byte
	// answered is the used index with all answers that Put has written, and published is the one that the guest sees.
	answered, published uint16
	// kicksOff says that the guest was told to send no notifications.
	kicksOff bool
}

// NewRing returns a ring that is not located yet.
func NewRing(m *Memory, size uint32, features uint64) (*Ring, error) {
	if size == 0 || size > maxRingSize || size&(size-1) != 0 {
		return nil, fmt.Errorf("a queue has %d entries: give it a power of two up to %d", size, maxRingSize)
	}
	return &Ring{memory: m, size: uint16(size), eventIndex: features&wire.FeatureEventIndex != 0}, nil
}

// Size is the number of descriptors.
func (r *Ring) Size() int { return int(r.size) }

// Locate finds the ring, after any change of the memory. It touches no shared memory.
func (r *Ring) Locate() error {
	n, event := r.Size(), 0
	if r.eventIndex {
		event = eventSize
	}
	desc, _ := r.memory.atClient(r.Address.Desc, n*wire.DescSize)
	avail, _ := r.memory.atClient(r.Address.Avail, entriesAt+n*availEntry+event)
	used, _ := r.memory.atClient(r.Address.Used, entriesAt+n*usedEntry+event)
	r.desc, r.avail, r.used = nil, nil, nil
	switch {
	case desc == nil || avail == nil || used == nil:
		return ErrUnshared
	case uintptr(unsafe.Pointer(&avail[0]))%2 != 0 || uintptr(unsafe.Pointer(&used[0]))%4 != 0:
		return errors.New("the rings of a queue are not aligned")
	}
	r.desc, r.avail, r.used = desc, avail, used
	return nil
}

// IsLocated says whether the methods below may be called.
func (r *Ring) IsLocated() bool { return r.desc != nil }

// load16 reads an aligned number atomically. Go can do that only for 32 bits, so it reads the word around it.
func load16(b []byte) uint16 {
	p := unsafe.Pointer(&b[0])
	odd := uintptr(p) & 2
	return uint16(atomic.LoadUint32((*uint32)(unsafe.Add(p, -int(odd)))) >> (8 * odd))
}

// begin continues the used ring where the previous gateway has stopped. It marks the whole ring in the dirty log,
// because that gateway may have crashed between a write and its logging.
//
// Next starts at the used index, and the base that the client gives is ignored. After a crash that base is only a
// guess, and cloud-hypervisor gives the available index, which would skip the requests that wait.
func (r *Ring) begin() {
	r.answered = load16(r.used[indexAt:])
	r.published, r.Next = r.answered, r.answered
	r.markUsed(0, len(r.used))
}

// HasRequest says whether the guest has added a request that was not taken yet.
func (r *Ring) HasRequest() bool { return load16(r.avail[indexAt:]) != r.Next }

// Peek returns the head of the request at Next. Call it after HasRequest.
func (r *Ring) Peek() (uint16, error) {
	if waiting := load16(r.avail[indexAt:]) - r.Next; waiting > r.size {
		return 0, fmt.Errorf("a queue of %d entries claims to have %d requests", r.size, waiting)
	}
	head := load16(r.avail[entriesAt+availEntry*int(r.Next&(r.size-1)):])
	if head >= r.size {
		return 0, fmt.Errorf("a queue of %d entries names descriptor %d", r.size, head)
	}
	return head, nil
}

// putBack makes a head the next request in the available ring. Answers come in any order, so that entry may name a
// request that is already answered, and must then be overwritten. The guest cannot have reused the entry, as it never
// has more requests than entries. Virtio reserves this ring for the driver, but Linux never reads its entries.
func (r *Ring) putBack(head uint16) {
	r.Next--
	at := entriesAt + availEntry*int(r.Next&(r.size-1))
	if load16(r.avail[at:]) != head {
		binary.LittleEndian.PutUint16(r.avail[at:], head)
		_, in := r.memory.atClient(r.Address.Avail, len(r.avail))
		r.memory.mark(in.guest+r.Address.Avail-in.client+uint64(at), availEntry)
	}
}

// Put writes an answer, which the guest sees after Publish.
func (r *Ring) Put(head uint16, written uint32) {
	at := r.usedAt(r.answered)
	binary.LittleEndian.PutUint64(r.used[at:], uint64(written)<<32|uint64(head))
	r.markUsed(at, usedEntry)
	r.answered++
}

func (r *Ring) usedAt(index uint16) int { return entriesAt + usedEntry*int(index&(r.size-1)) }

// publish shows the guest the answers, and returns whether it wants an interrupt for them.
func (r *Ring) publish() (interrupt bool) {
	before := r.published
	r.published, r.kicksOff = r.answered, true // the caller looks at the ring again before it sleeps
	r.storeHeader()
	if r.eventIndex {
		return r.published-load16(r.avail[len(r.avail)-eventSize:])-1 < r.published-before
	}
	return load16(r.avail)&quiet == 0
}

// AskForKick makes the guest send a notification for its next request. The guest sends none for a request that it has
// just added, so the caller must check HasRequest afterwards.
func (r *Ring) AskForKick() {
	if r.eventIndex {
		*(*uint16)(unsafe.Pointer(&r.used[len(r.used)-eventSize])) = r.Next
		r.markUsed(len(r.used)-eventSize, eventSize)
	}
	r.kicksOff = false
	r.storeHeader()
}

// storeHeader writes the flags and the index of the used ring. The atomic store is also the barrier that the
// specification asks for: earlier writes are visible before it, and later atomic loads happen after it.
func (r *Ring) storeHeader() {
	word := uint32(r.published) << 16
	if r.kicksOff && !r.eventIndex {
		word |= quiet
	}
	atomic.StoreUint32((*uint32)(unsafe.Pointer(&r.used[0])), word)
	r.markUsed(0, entriesAt)
}

func (r *Ring) markUsed(at, n int) {
	if r.Address.Flags&wire.VringLog != 0 {
		r.memory.mark(r.Address.Log+uint64(at), n)
	}
}
