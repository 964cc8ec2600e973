package vhost

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/volume"
)

// A batch ends after this many requests or bytes. Then the guest gets its answers, and another queue its turn.
const (
	batchRequests = 16
	batchBytes    = 256 << 10
)

// queue is a virtqueue from its start to its stop. One goroutine does all its work, and requests that the volume
// completes elsewhere are posted back to it. So the rings need no lock. And a client that makes an access slow delays
// only itself, never a goroutine that reads a chunkserver's replies for all volumes.
type queue struct {
	device   *device
	index    int
	ring     *guest.Ring
	inflight *guest.RingInflight
	kick     *guest.Kick
	// signals belong to the device, and outlast a stop.
	signals *signals
	// stopping makes the goroutine take no further request, and end when all are answered. It then closes ended.
	stopping atomic.Bool
	ended    chan struct{}
	// pause is not nil while the client waits for a disabled queue to drain.
	pause atomic.Pointer[pause]

	// The goroutine owns the fields from here to mu. resumed is set once the in-flight area was read, and claimed once
	// device.begin was called.
	resumed, claimed bool
	// again has the requests that an earlier gateway has left unanswered, and postponed ones whose turn has come.
	again     []uint16
	postponed postponed
	// broken is set if the guest has violated the protocol or was refused. The queue then takes no more requests until
	// it restarts. The connection stays, because QEMU would reconnect and offer the same request again.
	broken bool
	flight
	spinner stream.Spinner
	yielder yielder

	mu sync.Mutex // guards posted
	// posted has the requests that have come back from the volume, or have got a buffer.
	posted []*request
	// outside counts the requests that other goroutines have, and will post.
	outside sync.WaitGroup
}

// run is the goroutine of the queue.
func (q *queue) run() {
	defer close(q.ended)
	defer q.kick.Close()
	if err := guest.Guard(func() error { return q.kick.Run(q.work) }); err != nil {
		q.device.fail(err)
	}
	q.abandon()
	if q.broken {
		q.device.broken.Add(-1)
	}
}

// post gives a request back to the goroutine. It may be called from any other.
func (q *queue) post(r *request) {
	q.mu.Lock()
	q.posted = append(q.posted, r)
	q.mu.Unlock()
	q.kick.Wake()
	q.outside.Done()
}

// work serves the queue until it has to wait, and returns whether the queue has ended.
func (q *queue) work() bool {
	for q.device.ctx.Err() == nil {
		pause := q.pause.Load()
		if q.batch() {
			continue
		}
		if pause != nil && q.isDrained() {
			close(q.pause.Swap(nil).done)
		}
		return q.stopping.Load() && q.isDrained() || q.device.ctx.Err() != nil
	}
	return true
}

// batch serves some requests, and returns whether there are more.
func (q *queue) batch() (more bool) {
	d := q.device
	d.turns <- struct{}{}
	defer func() { <-d.turns }()
	d.mu.RLock()
	defer d.mu.RUnlock()
	if d.ctx.Err() != nil || !q.prepare() {
		return false
	}
	q.now, q.served, q.bytes = volume.Now(), 0, 0
	q.yielder.beginBatch(d.presence, q.now)
	q.usePosted()
	for q.served < batchRequests && q.bytes < batchBytes && q.takeOne() {
		if q.ring.HasRequest() {
			q.yielder.offer(volume.Now, yieldProcessor)
		}
	}
	if d.ctx.Err() != nil { // the rings may belong to the next connection already
		return false
	}
	if q.inflight.Publish() {
		q.signals.call.Load().Raise()
	}
	q.report()
	if !q.givesBack() {
		q.again = append(q.again, q.postponed.next(q.kick)...)
	} else if q.open == 0 {
		q.giveBack()
	}
	switch {
	case q.mayTakeAgain():
		return true
	case !q.mayTakeNew():
		return false
	case q.ring.HasRequest():
		return true
	case q.served > 0 && q.open == 0 && q.spinner.Await(q.ring.HasRequest):
		return true
	}
	q.ring.AskForKick()
	return q.ring.HasRequest()
}

// prepare returns whether requests can be served now. The device wakes the queue when that may have changed.
func (q *queue) prepare() bool {
	d, stopping := q.device, q.isDraining()
	if !q.ring.IsLocated() { // a later table may have it again
		if stopping {
			d.fail(errors.New("the client has removed the memory of a queue that was running"))
		}
		return false
	}
	if d.memory.AwaitsLog() && !stopping {
		return false
	}
	if !q.resumed {
		q.resumed, q.again = true, q.inflight.Resume()
		q.signals.call.Load().Raise() // the last gateway may have died before its interrupt
	}
	if d.volume != nil && !q.claimed {
		q.claimed = true
		if err := d.begin(); err != nil {
			q.breakDown(err)
		} else if len(q.again) > 0 {
			d.log.Info("requests that were in flight are served again", "queue", q.index, "requests", len(q.again))
		}
	}
	return d.volume != nil
}

// mayTakeAgain and mayTakeNew report whether a request from q.again or from the ring may begin. None begins while
// others wait for a buffer, so the gateway's limits on buffers also bound the memory for requests.
func (q *queue) mayTakeAgain() bool {
	return len(q.again) > 0 && !q.broken && len(q.starved) == 0 && !q.givesBack()
}

func (q *queue) mayTakeNew() bool {
	return len(q.again) == 0 && !q.broken && len(q.starved) == 0 && !q.stopping.Load() && (!q.signals.disabled.Load() || q.servesBacklog())
}

// takeOne begins the next request, and returns false if there is none.
func (q *queue) takeOne() bool {
	isOld := q.mayTakeAgain()
	if !isOld && !(q.mayTakeNew() && q.ring.HasRequest()) {
		return false
	}
	r := requests.Get().(*request)
	var err error
	if isOld {
		r.head, q.again = q.again[0], q.again[1:]
	} else {
		r.head, err = q.ring.Peek()
		if p := q.pause.Load(); p != nil {
			p.backlog--
		}
	}
	if err == nil {
		err = q.ring.Walk(r.head, &r.chain)
	}
	awaitsMemory := err != nil && errors.Is(err, guest.ErrOutside) && q.mayRemap()
	if awaitsMemory {
		err = nil
	}
	if err == nil && !isOld {
		err = q.inflight.Take(r.head)
	}
	if err != nil {
		q.breakDown(fmt.Errorf("the guest has damaged its queue %d, which stands still until the guest resets the device or reboots: %w", q.index, err))
		return false
	}
	if awaitsMemory {
		q.postponed.add(r.head, guest.ErrOutside)
		r.recycle()
	} else {
		q.begin(r)
	}
	return true
}

func (q *queue) breakDown(why error) {
	q.broken = true
	q.device.broken.Add(1)
	q.device.complain(why)
	q.signals.err.Load().Raise()
}
