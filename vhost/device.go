package vhost

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// device is the virtio device of one connection: what the client has set up, and the queues that run with it.
type device struct {
	disk Disk
	log  *slog.Logger
	// ctx ends with the connection, and fail ends it.
	ctx  context.Context
	fail context.CancelCauseFunc
	// complain reports a fault that does not end the connection.
	complain func(error)
	// leaving is set if the queues stop because the gateway stops.
	leaving atomic.Bool
	// broken counts the queues that have stopped taking requests after a fault of the guest.
	broken atomic.Int32
	// turns is a semaphore that lets a guest's queues use half of the processors at a time. With more, a guest that
	// floods many queues would leave no processor to notice the requests of other clients.
	turns    chan struct{}
	presence *presence
	run      run
	// begin must succeed before a queue serves its first request.
	begin func() error

	// mu guards the fields below. A queue holds it for reading during a batch, and change holds it for writing. So the
	// memory can be remapped while requests wait for the volume.
	mu       sync.RWMutex
	features uint64
	memory   guest.Memory
	inflight guest.Inflight
	// remapUntil is remapTime after the last change of a memory slot.
	remapUntil time.Time
	// volume is nil until it is open.
	volume *openVolume
	// slots has an entry for each queue that a message has named. Only the goroutine that reads messages changes it.
	slots [maxQueues]atomic.Pointer[slot]
}

// slot has the settings of a queue, which outlast its stop. It is unrelated to memory slots. The goroutine that reads
// messages owns size, base and address.
type slot struct {
	size    uint32
	base    uint16
	address wire.VringAddr
	signals signals
	// shortage is not nil while the queue's requests wait for space.
	shortage atomic.Pointer[spaceWait]
	// running is nil while the queue is stopped. It is guarded by the device's mu.
	running *queue
}

// signals connect a queue with the client.
type signals struct {
	call, err atomic.Pointer[guest.Signal]
	// disabled is set only by a message. The specification starts a queue as disabled, but QEMU before 7.2 never
	// enables those of a disk.
	disabled atomic.Bool
}

func newTurns() chan struct{} { return make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)) }

func (d *device) slot(index uint32) (*slot, error) {
	if index >= maxQueues {
		return nil, fmt.Errorf("it names queue %d: give the disk at most %d queues", index, maxQueues)
	}
	if d.slots[index].Load() == nil {
		d.slots[index].Store(new(slot))
	}
	return d.slots[index].Load(), nil
}

func (d *device) eachSlot(yield func(*slot) bool) {
	for i := range d.slots {
		if s := d.slots[i].Load(); s != nil && !yield(s) {
			return
		}
	}
}

// change calls do while no queue is within a batch, and then wakes the queues so that they see the change.
func (d *device) change(do func() error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	err := do()
	for s := range d.eachSlot {
		if s.running != nil {
			_ = s.running.ring.Locate() // the queue waits while its ring is not in the memory
			s.running.kick.Wake()
		}
	}
	return err
}

// start runs a queue with the settings of its slot, and takes ownership of kick. pid is the client's process.
func (d *device) start(index int, s *slot, kick *guest.Kick, pid int) error {
	q := &queue{device: d, index: index, kick: kick, signals: &s.signals, ended: make(chan struct{})}
	q.postponed.shortage = &s.shortage
	var err error
	if q.ring, err = guest.NewRing(&d.memory, s.size, d.features); err == nil {
		q.ring.Address, q.ring.Next = s.address, s.base
		err = q.ring.Locate()
	}
	if err == nil && !d.isRunning() { // once for all queues
		err = q.ring.CheckShared(pid)
	}
	if err == nil {
		q.inflight, err = d.inflight.ForRing(index, q.ring)
	}
	if err != nil {
		kick.Close()
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	s.running = q
	go q.run()
	return nil
}

func (d *device) isRunning() bool {
	for s := range d.eachSlot {
		if s.running != nil {
			return true
		}
	}
	return false
}

// stop returns when all requests that a queue has taken are answered or given back, or the connection has ended. A
// migration carries only the rings, so it would lose a request that was still in flight.
func (d *device) stop(s *slot) {
	q := s.running
	if q == nil {
		return
	}
	q.stopping.Store(true)
	q.kick.Wake()
	<-q.ended
	d.mu.Lock()
	defer d.mu.Unlock()
	s.running, s.base = nil, q.ring.Next
	if !d.isRunning() {
		d.run.end()
	}
}

func (d *device) stopAll() {
	for s := range d.eachSlot {
		if q := s.running; q != nil {
			q.stopping.Store(true)
			q.kick.Wake()
		}
	}
	for s := range d.eachSlot {
		d.stop(s)
	}
}

func (d *device) setInflight(about wire.Inflight, fd int) error {
	if d.isRunning() {
		return errors.New("it replaces the in-flight area while a queue runs")
	}
	return d.change(func() error { return d.inflight.Open(about, fd, d.memory.Quota) })
}

// close frees what the client has shared. All queues must have stopped.
func (d *device) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.memory.Close()
	d.inflight.Close()
	for s := range d.eachSlot {
		s.signals.call.Swap(nil).Close()
		s.signals.err.Swap(nil).Close()
	}
}
