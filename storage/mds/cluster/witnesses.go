package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// witnessTimeout is how long a request waits for witnesses. It is shorter than the timeout of clients.
	witnessTimeout = 1500 * time.Millisecond
	// expectedWitnessTimeout is how long requests wait for chunkservers that are expected soon. Clients repeat them meanwhile.
	expectedWitnessTimeout = 6 * time.Second
	// minorityAfter is the time after which a single witness is enough, because the missing chunkservers may be gone
	// for good.
	minorityAfter = 10 * time.Second
)

// witnesses are the chunkservers that follow the history of this MDS, and know no change that it lacks. Without
// them, it cannot know whether its metadata are an old copy, or whether another MDS has taken its place.
type witnesses struct {
	// of has the chunkservers that count towards a majority: those that were peers when this MDS started, or all if
	// there were no copysets. It is constant after init.
	of map[backend.ServerID]bool

	mu sync.Mutex // guards the fields below
	// since is when the history began for this MDS, and last when any witness was heard.
	since, last time.Time
	heardAt     map[backend.ServerID]time.Time
	// counted is how many of the servers in of were heard. Invariant: counted <= len(of).
	counted int
	// replacement says that a server with data has answered that is not in of. It may have replaced those that are.
	replacement bool
	// outvoted says that more chunkservers follow another MDS.
	outvoted bool
	// expected is until when requests wait for witnesses, zero if none are expected.
	expected time.Time
	changed  waits.Broadcast
}

func (w *witnesses) init(t *topology, now time.Time) {
	w.of = map[backend.ServerID]bool{}
	for _, c := range t.copysets {
		for _, id := range c.Peers {
			w.of[id] = true
		}
	}
	for _, s := range t.servers {
		if len(t.copysets) == 0 && !s.Forgotten {
			w.of[s.ID] = true
		}
	}
	w.begin(now)
}

// begin forgets all witnesses, because a new history begins.
func (w *witnesses) begin(now time.Time) {
	w.change(func() {
		w.since, w.last, w.expected = now, time.Time{}, time.Time{}
		w.heardAt, w.counted, w.replacement = map[backend.ServerID]time.Time{}, 0, false
	})
}

func (w *witnesses) change(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
	w.changed.Wake()
}

// need returns the size of a majority of w.of.
func (w *witnesses) need() int {
	if len(w.of) == 0 {
		return 0
	}
	return len(w.of)/2 + 1
}

func (w *witnesses) heard(id backend.ServerID, hasData bool, now time.Time) {
	w.change(func() {
		if _, known := w.heardAt[id]; !known && w.of[id] {
			w.counted++
		}
		w.heardAt[id], w.last = now, now
		w.replacement = w.replacement || hasData && !w.of[id]
	})
}

// expect extends the wait of requests by expectedWitnessTimeout, unless it is extended already. Call it with mu held.
func (w *witnesses) expect() {
	if w.expected.IsZero() {
		w.expected = time.Now().Add(expectedWitnessTimeout)
	}
}

// lapsed says that there were witnesses, but none after t.
func (w *witnesses) lapsed(t time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.last.IsZero() && !w.last.After(t)
}

// heardSince counts those that were heard after t.
func (w *witnesses) heardSince(t time.Time) (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, at := range w.heardAt {
		if at.After(t) {
			n++
		}
	}
	return n
}

// whyUnconfirmed returns why the metadata may not be the newest, or "" if they are. With a reason, it also returns a channel
// that is closed when the answer may have changed, and the time until which waiting is worthwhile.
func (c *Cluster) whyUnconfirmed() (why string, changed <-chan struct{}, until time.Time) {
	w, now := &c.witnesses, c.now()
	w.mu.Lock()
	defer w.mu.Unlock()
	minority := (w.counted > 0 || w.replacement) && now.Sub(w.since) >= minorityAfter
	switch {
	case w.outvoted:
		why = "most chunkservers follow another MDS"
		w.expect()
	case w.counted < w.need() && !minority:
		why = fmt.Sprintf("the MDS has started, and only %d of %d chunkservers that it needs have answered", w.counted, w.need())
	case len(c.stored.Load().copysets) > 0 && now.Sub(w.last) >= c.opts.UnstableAfter:
		why = "the MDS hears none of the chunkservers"
		w.expect() // this process may have been paused
	default:
		w.expected = time.Time{}
		return "", nil, time.Time{}
	}
	return why, w.changed.Wait(), w.expected
}

// AwaitWitnesses waits until enough chunkservers have confirmed that these metadata are the newest, and returns
// backend.ErrUnreachable if they do not. Call it before issuing ids, deleting data, or answering that a segment does
// not exist. Without Options.Survey it returns at once.
func (c *Cluster) AwaitWitnesses(ctx context.Context) error {
	if err := c.AwaitSurvey(ctx); err != nil || c == nil || c.opts.Survey == nil {
		return err
	}
	for began := time.Now(); ; {
		why, changed, until := c.whyUnconfirmed()
		if why == "" {
			return nil
		}
		select {
		case <-changed:
		case <-time.After(max(timing.Scale(c.opts.TimeScale).Stretch(witnessTimeout)-time.Since(began), time.Until(until))):
			return fmt.Errorf("%w: %s: without them it cannot know whether its metadata are the newest. "+
				"Start the chunkservers, with the address of this MDS", backend.ErrUnreachable, why)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
