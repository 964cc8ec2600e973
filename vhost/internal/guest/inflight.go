package guest

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// The in-flight area says which requests were taken from the rings and not answered. The rings cannot say that, because
// answers come in any order. The client keeps the area while the gateway is away, and drops it when the guest resets the
// device. So it is a stored format, which a later gateway must be able to read. It consists of 64-bit words:
//
//	| version | volume | and for each queue: | cleared | an entry for each descriptor | and then: | note |
//
// A new area is all zeros. volume is a hash of the volume's identity. An entry is 0, or a counter that orders the
// requests in flight, for the request with that head. Entries are cleared after their answers are published. cleared is
// the used index up to which that has happened, with the bit isSet. note.go describes the note.
//
// QEMU 10 names a queue size when it asks for the area, and then lets the guest choose a larger one. So the note is
// followed by a second part for each queue, with maxRingSize entries, which only such a queue uses. The list of
// regions.go comes last. An area of 0.4.0 ends before the note, and Open extends it. 0.4.0 ignores the extension.
const (
	inflightVersion = 1
	headerWords     = 2
	wordSize        = 8
	isSet           = 1 << 16
)

// Inflight is the in-flight area of a device. The zero value is none.
type Inflight struct {
	mapping
	queues, queueSize int
	note              *Note
	// largeAt is the first word of the parts for larger queues, or 0.
	largeAt int
	// regionsAt is where the list of regions is in the note's file, or 0.
	regionsAt int64
}

func inflightSize(about wire.Inflight) uint64 {
	return (headerWords + uint64(about.Queues)*(1+uint64(about.QueueSize))) * wordSize
}

// extendedSize includes all that follows the first parts.
func extendedSize(about wire.Inflight) uint64 {
	return inflightSize(about) + (1+uint64(about.Queues)*(1+maxRingSize))*wordSize + regionListSize
}

// CreateInflight returns the file of a new area, and its description.
func CreateInflight(asked wire.Inflight) (fd int, made wire.Inflight, err error) {
	if asked.QueueSize > maxRingSize {
		return -1, made, fmt.Errorf("a queue has %d entries: give it at most %d", asked.QueueSize, maxRingSize)
	}
	if fd, err = unix.MemfdCreate("curve-nbd-inflight", unix.MFD_CLOEXEC); err != nil {
		return -1, made, err
	}
	made = wire.Inflight{Size: extendedSize(asked), Queues: asked.Queues, QueueSize: asked.QueueSize}
	if err := unix.Ftruncate(fd, int64(made.Size)); err != nil {
		return -1, made, errors.Join(err, unix.Close(fd))
	}
	return fd, made, nil
}

// Open replaces the area. No RingInflight of the former one may be in use.
func (a *Inflight) Open(about wire.Inflight, fd int, quota *volume.Limits) (err error) {
	a.Close()
	if about.Size < inflightSize(about) || about.Offset%wordSize != 0 {
		return errors.New("the in-flight area is not one of this program: reboot the guest")
	}
	var file unix.Stat_t
	if err := unix.Fstat(fd, &file); err != nil {
		return err
	}
	noteAt, end := int64(about.Offset+inflightSize(about)), int64(about.Offset+extendedSize(about))
	// A shorter area is extended, unless the client uses the rest of the file for something else.
	endsFile := file.Size == noteAt || file.Size == noteAt+wordSize
	if about.Size < extendedSize(about) && (file.Size == end || endsFile && unix.Ftruncate(fd, end) == nil) {
		about.Size = extendedSize(about)
	}
	if a.mapping, err = mapFile(fd, about.Offset, about.Size, quota); err != nil {
		return err
	}
	a.queues, a.queueSize = int(about.Queues), int(about.QueueSize)
	if about.Size < inflightSize(about)+wordSize {
		return nil
	}
	own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	a.note = (&Note{os.NewFile(uintptr(own), "in-flight area"), noteAt})
	if about.Size >= extendedSize(about) {
		a.largeAt, a.regionsAt = int(inflightSize(about)/wordSize)+1, end-regionListSize
	}
	return nil
}

// Close unmaps the area.
func (a *Inflight) Close() {
	a.unmap()
	if a.note != nil {
		_ = a.note.file.Close()
	}
	*a = Inflight{}
}

func (a *Inflight) words() []atomic.Uint64 {
	return unsafe.Slice((*atomic.Uint64)(unsafe.Pointer(unsafe.SliceData(a.data))), len(a.data)/wordSize)
}

// Claim records in a new area which volume the guest uses, and refuses an area of another volume. A running guest must
// never continue with a different volume that has taken the name.
func (a *Inflight) Claim(volume uint64) error {
	words := a.words()
	if len(words) == 0 {
		return nil
	}
	words[0].CompareAndSwap(0, inflightVersion)
	if words[0].Load() != inflightVersion {
		return errors.New("another program or a later release has served the guest until now: go back to that, or reboot the guest")
	}
	words[1].CompareAndSwap(0, volume)
	if words[1].Load() != volume {
		return errors.New("the guest was started with another volume of this name: bring that back and run `curve-nbd volume disconnect`, or restart the guest")
	}
	return nil
}

// ForRing returns the part of the area for a ring. Without an area, the result tracks requests only in this process.
func (a *Inflight) ForRing(queue int, r *Ring) (*RingInflight, error) {
	l := &RingInflight{ring: r, taken: make([]bool, r.size)}
	switch {
	case a.data == nil:
	case queue >= a.queues || r.Size() > a.queueSize && a.largeAt == 0:
		return nil, fmt.Errorf("the in-flight area has no room for queue %d with %d entries: reboot the guest", queue, r.size)
	case r.Size() > a.queueSize:
		part := a.words()[a.largeAt+queue*(1+maxRingSize):]
		l.cleared, l.entries = &part[0], part[1:][:r.size]
	default:
		part := a.words()[headerWords+queue*(1+a.queueSize):]
		l.cleared, l.entries = &part[0], part[1:][:r.size]
	}
	return l, nil
}

// RingInflight tracks which requests of one ring are in flight. The goroutine of its queue owns it.
type RingInflight struct {
	ring *Ring
	// taken says for each head whether it is in flight. The gateway relies on this copy, as the client can change
	// entries.
	taken []bool
	// cleared and entries are in the area, or nil.
	cleared *atomic.Uint64
	entries []atomic.Uint64
	order   uint64
	// answered has the heads whose answers are not published yet.
	answered []uint16
}

// Resume begins the ring, and returns the requests that an earlier gateway has left unanswered, oldest first.
func (l *RingInflight) Resume() (again []uint16) {
	r := l.ring
	r.begin()
	if l.cleared == nil {
		return nil
	}
	// A crash may have come between the publishing of answers and the clearing of their entries.
	cleared := l.cleared.Load()
	if cleared&isSet != 0 && r.published-uint16(cleared) <= r.size {
		for i := uint16(cleared); i != r.published; i++ {
			l.entries[load16(r.used[r.usedAt(i):])&(r.size-1)].Store(0)
		}
	}
	l.cleared.Store(isSet | uint64(r.published))
	orders := make([]uint64, r.size)
	for head := range r.size {
		orders[head] = l.entries[head].Load()
		if orders[head] != 0 {
			again, l.taken[head], l.order = append(again, head), true, max(l.order, orders[head])
		}
	}
	slices.SortFunc(again, func(a, b uint16) int { return cmp.Compare(orders[a], orders[b]) })
	r.Next += uint16(len(again))
	return again
}

// Take notes that the request at the ring's Next is being served, and moves on.
func (l *RingInflight) Take(head uint16) error {
	if l.taken[head] {
		return fmt.Errorf("descriptor %d begins a request while it is still in flight", head)
	}
	l.taken[head] = true
	l.order++
	if l.entries != nil {
		l.entries[head].Store(l.order)
	}
	l.ring.Next++
	return nil
}

// GiveBack returns all unanswered requests to the available ring, as if they had never been taken. All answers must
// be published.
func (l *RingInflight) GiveBack(heads []uint16) {
	for _, head := range slices.Backward(heads) { // in this order, a crash at any step leaves each request in one place
		l.ring.putBack(head)
		l.taken[head] = false
		if l.entries != nil {
			l.entries[head].Store(0)
		}
	}
}

// Answer ends a request. The guest sees that after Publish.
func (l *RingInflight) Answer(head uint16, written uint32) {
	l.ring.Put(head, written)
	l.answered = append(l.answered, head)
}

// Publish shows the guest the answers, and returns whether it wants an interrupt.
func (l *RingInflight) Publish() (interrupt bool) {
	if len(l.answered) == 0 {
		return false
	}
	interrupt = l.ring.publish()
	for _, head := range l.answered {
		l.taken[head] = false
		if l.entries != nil {
			l.entries[head].Store(0)
		}
	}
	l.answered = l.answered[:0]
	if l.cleared != nil {
		l.cleared.Store(isSet | uint64(l.ring.published))
	}
	return interrupt
}
