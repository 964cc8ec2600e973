package vhost

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// The thread of a flooded queue never sleeps. A thread of another guest that the kernel puts on the same processor
// would wait for the end of its time slice, which takes milliseconds. So a queue yields the processor between two
// requests while other guests are active. A guest that is alone pays nothing for this.

// neighbourWindow is how long another guest counts as active after its last batch.
const neighbourWindow = 10 * time.Millisecond

// maxCredit is how much time a queue can save up for yields. With it, one long yield does not suspend the next ones.
const maxCredit = 40 * time.Millisecond

// activity tells the queues of a server whether several guests use it.
type activity struct {
	// last identifies the guest that began the latest batch. It does not point to the device, because that would keep
	// the device from being freed.
	last atomic.Pointer[presence]
}

// presence identifies one guest in an activity, by its address.
type presence struct{ all *activity }

// yielder decides when one queue yields.
type yielder struct {
	// The queue may yield from notBefore on. until is when the other guests stop counting as active, or zero if there
	// are none.
	notBefore, until time.Time
}

// beginBatch notes whether another guest was served since the last batch of this one.
func (y *yielder) beginBatch(guest *presence, now time.Time) {
	if last := guest.all.last.Load(); last != guest {
		guest.all.last.Store(guest)
		if last != nil {
			y.until = now.Add(neighbourWindow)
		}
	} else if now.After(y.until) {
		y.until = time.Time{}
	}
}

// offer calls yield if that is due. On average the queue works for at least as long as its yields take, because a busy
// vCPU on the same processor would otherwise get a whole time slice for each request.
func (y *yielder) offer(now func() time.Time, yield func()) {
	if y.until.IsZero() {
		return
	}
	if left := now(); !left.Before(y.notBefore) {
		yield()
		y.notBefore = left.Add(2*now().Sub(left) - min(left.Sub(y.notBefore), maxCredit))
	}
}

func yieldProcessor() { _, _, _ = unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0) }
