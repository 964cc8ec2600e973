package mirror

import (
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

// A gateway that is cut off from its chunkservers waits for them indefinitely, while its heartbeats and pings continue.
// Its round would show no error, and no other gateway would take it over. So a round fails if it has calls to its own
// storage under way and none of them completes for storageTimeout.

const (
	// storageTimeout equals the time within which a cluster guarantees progress.
	storageTimeout = 30 * time.Second
	// throttledTimeout replaces it for volumes with QoS limits, whose requests may also wait for those limits.
	throttledTimeout = 10 * time.Minute
	// stallPenalty is how long a gateway whose round has timed out in this way lets the other gateways claim rounds
	// first.
	stallPenalty = 10 * time.Minute
)

// watchdog tracks the calls that a worker makes to the storage of its own site.
type watchdog struct {
	// armed is set during a round. Other work of a command has no timeout, and lasts as long as its user waits.
	armed atomic.Bool
	// running counts the calls under way. ended counts the completed calls and the reports of progress.
	running, ended atomic.Int64

	// seen is the value of ended at the last heartbeat. Only the heartbeat's goroutine uses seen and stalled.
	seen int64
	// stalled is how long ended has not changed while calls were under way.
	stalled time.Duration
}

// call notes the beginning of a call, and returns the function that notes its end.
func (d *watchdog) call() (end func()) {
	d.running.Add(1)
	return func() {
		d.running.Add(-1)
		d.ended.Add(1)
	}
}

// checkStorage ends a worker whose storage does not answer. The heartbeat calls it.
func (w *worker) checkStorage() {
	d := &w.storageWatchdog
	if ended := d.ended.Load(); ended != d.seen || d.running.Load() == 0 {
		d.seen, d.stalled = ended, 0
		return
	}
	d.stalled += heartbeat
	if d.stalled < storageTimeout || !d.armed.Load() || w.Gateway.Traits().Replicas == nil {
		return
	}
	throttled := slices.ContainsFunc(w.record().Members, func(m pairing.Member) bool {
		v, _ := w.Gateway.Volume(w.ctx, m.Name)
		return v.QoS != backend.QoS{}
	})
	if !throttled || d.stalled >= throttledTimeout {
		w.Service.mu.Lock()
		w.stalledAt = time.Now()
		w.Service.mu.Unlock()
		w.cancel(fmt.Errorf("the storage of the gateway %s is %w, or has stalled for %v: see `health` at that gateway", w.Name, backend.ErrUnreachable, d.stalled))
	}
}
