package mirror

import (
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

// A gateway that is cut off from its chunkservers waits for them without end, and its heartbeats and pings go on meanwhile.
// Its round would then show no error, and no other gateway would take it over. So a round fails if no call of its storage ends.

const (
	// storageTimeout is the bound on the progress of a cluster.
	storageTimeout = 30 * time.Second
	// throttledTimeout is for volumes with limits, for which a request may wait too.
	throttledTimeout = 10 * time.Minute
	// stallCounts is how long a gateway whose round has failed so lets the others claim rounds first.
	stallCounts = 10 * time.Minute
)

// watchdog follows the calls that a worker makes to the storage of its site.
type watchdog struct {
	// armed is set for a round. A command waits for as long as its user does.
	armed atomic.Bool
	// running counts the calls that are under way, and ended all signs of progress.
	running, ended atomic.Int64

	// The heartbeat has seen the count of ended to be seen, with calls under way, for the time stalled.
	seen    int64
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
	d := &w.storage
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
