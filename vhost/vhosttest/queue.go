package vhosttest

import (
	"encoding/binary"
	"errors"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// QueueSize is the number of requests that a queue can have in flight. Each has a slot, which is also its head.
const QueueSize = 128

// The memory of a queue: its three rings, and for each slot a header, a status and a table of indirect descriptors.
const (
	availAt, usedAt, slotsAt = 4 << 10, 8 << 10, 12 << 10
	statusAt, tableAt        = 32, 64
	slotBytes                = tableAt + 1100*wire.DescSize
	queueBytes               = (slotsAt + QueueSize*slotBytes + 4095) &^ 4095
)

var le = binary.LittleEndian

// Span is a range of the guest's memory.
type Span struct{ Address, Len int }

// Request is a block request. Its Data is for the server to write if Type is 0, a read, or 8, the serial number.
type Request struct {
	Type   uint32
	Sector uint64
	Data   []Span
}

// Answer is the outcome of a request. Status 0 is success, and Written includes the status byte.
type Answer struct {
	Slot, Written int
	Status        byte
}

// Queue is the driver's side of a virtqueue, for one goroutine.
type Queue struct {
	// Kick and Call are its eventfds. Rings is the memory of its three rings.
	Kick, Call int
	Rings      []byte

	guest             *Guest
	index, at, poller int
	// base is where the server begins. added, shown and taken count requests and answers.
	base, added, shown, taken uint16
}

func newQueue(g *Guest, index int) (q *Queue, err error) {
	q = &Queue{guest: g, index: index, at: index * queueBytes}
	q.Rings = g.Memory[q.at:][:slotsAt]
	var errs [4]error
	q.Kick, errs[0] = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	q.Call, errs[1] = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	q.poller, errs[2] = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	errs[3] = unix.EpollCtl(q.poller, unix.EPOLL_CTL_ADD, q.Call, &unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLET})
	return q, errors.Join(errs[:]...)
}

func (q *Queue) close() { _, _, _ = unix.Close(q.Kick), unix.Close(q.Call), unix.Close(q.poller) }

func (q *Queue) start() error {
	g, index := q.guest, uint32(q.index)
	return errors.Join(
		g.Send(wire.SetVringNum, nil, index, uint32(QueueSize)), g.Send(wire.SetVringBase, nil, index, uint32(q.base)), q.sendAddress(),
		g.Send(wire.SetVringKick, []int{q.Kick}, uint64(index)), g.Send(wire.SetVringCall, []int{q.Call}, uint64(index)),
		g.Send(wire.SetVringEnable, nil, index, uint32(1)))
}

func (q *Queue) sendAddress() error {
	at := uint64(q.at)
	a := wire.VringAddr{Index: uint32(q.index), Desc: clientBase + at, Avail: clientBase + at + availAt, Used: clientBase + at + usedAt, Log: at + usedAt}
	if q.guest.Log != nil {
		a.Flags = wire.VringLog
	}
	return q.guest.Send(wire.SetVringAddr, nil, a)
}

func (q *Queue) word(at int) *atomic.Uint32 { return (*atomic.Uint32)(unsafe.Pointer(&q.Rings[at])) }
func (q *Queue) usedIndex() uint16          { return uint16(q.word(usedAt).Load() >> 16) }
func (q *Queue) slotAt(slot int) int        { return q.at + slotsAt + slot*slotBytes }

// PutDescriptor writes a descriptor to the start of a table.
func PutDescriptor(table []byte, buffer Span, flags, next int) {
	le.PutUint64(table, uint64(buffer.Address))
	le.PutUint64(table[8:], uint64(uint32(buffer.Len))|uint64(flags)<<32|uint64(next)<<48)
}

// Table returns the indirect descriptors of a slot: the header, the data, and the status.
func (q *Queue) Table(slot int) []byte {
	return q.guest.Memory[q.slotAt(slot)+tableAt : q.slotAt(slot+1)]
}

// Add puts a request into a free slot. The server sees it after Show.
func (q *Queue) Add(slot int, r Request) {
	at, table, flags := q.slotAt(slot), q.Table(slot), wire.DescNext
	le.PutUint32(q.guest.Memory[at:], r.Type)
	le.PutUint64(q.guest.Memory[at+8:], r.Sector)
	q.guest.Memory[at+statusAt] = 0xff
	PutDescriptor(table, Span{at, wire.RequestHeaderSize}, flags, 1)
	if r.Type == wire.TypeRead || r.Type == wire.TypeGetID {
		flags |= wire.DescWrite
	}
	for i, span := range r.Data {
		PutDescriptor(table[(1+i)*wire.DescSize:], span, flags, i+2)
	}
	last := 1 + len(r.Data)
	PutDescriptor(table[last*wire.DescSize:], Span{at + statusAt, 1}, wire.DescWrite, 0)
	PutDescriptor(q.Rings[slot*wire.DescSize:], Span{at + tableAt, (last + 1) * wire.DescSize}, wire.DescIndirect, 0)
	q.Offer(slot)
}

// Offer adds any head to the available ring.
func (q *Queue) Offer(head int) {
	le.PutUint16(q.Rings[availAt+4+2*int(q.added%QueueSize):], uint16(head))
	q.added++
}

// Show publishes the requests, and kicks the server if it has asked for that.
func (q *Queue) Show() {
	before := q.shown
	q.shown = q.added
	q.word(availAt).Store(uint32(q.shown) << 16)
	wanted := q.word(usedAt).Load()&1 == 0
	if q.guest.Features&wire.FeatureEventIndex != 0 {
		wanted = q.shown-uint16(q.word(usedAt+4+8*QueueSize).Load())-1 < q.shown-before
	}
	if wanted {
		_, _ = unix.Write(q.Kick, []byte{1, 0, 0, 0, 0, 0, 0, 0})
	}
}

// HasAnswer says whether Await would return at once.
func (q *Queue) HasAnswer() bool { return q.usedIndex() != q.taken }

// Await returns the next answer. Like a guest, it sleeps until its interrupt, so a lost one is os.ErrDeadlineExceeded.
func (q *Queue) Await(timeout time.Duration) (Answer, error) {
	for !q.HasAnswer() {
		q.word(availAt + 4 + 2*QueueSize).Store(uint32(q.taken))
		if q.HasAnswer() {
			break
		}
		var events [1]unix.EpollEvent
		if n, _ := unix.EpollWait(q.poller, events[:], int(timeout.Milliseconds())); n == 0 {
			return Answer{}, os.ErrDeadlineExceeded
		}
	}
	entry := q.Rings[usedAt+4+8*int(q.taken%QueueSize):]
	q.taken++
	slot := int(le.Uint32(entry)) % QueueSize
	return Answer{Slot: slot, Written: int(le.Uint32(entry[4:])), Status: q.guest.Memory[q.slotAt(slot)+statusAt]}, nil
}

// Do serves one request on a queue that has no other.
func (q *Queue) Do(r Request) (Answer, error) {
	q.Add(0, r)
	q.Show()
	return q.Await(Timeout)
}
