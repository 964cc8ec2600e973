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
	// witnessTimeout is how long a request waits for witnesses: less than clients wait for an answer.
	witnessTimeout = 1500 * time.Millisecond
	// doubtTimeout is how long requests wait for chunkservers that are expected soon. Clients repeat them meanwhile.
	doubtTimeout = 6 * time.Second
	// minorityAfter is when fewer than half of the chunkservers are enough: those that are gone may be
	// gone for good.
	minorityAfter = 10 * time.Second
)

// witnesses are the chunkservers that follow the history of this MDS, and know no change that it lacks. Without
// them, it cannot know whether its metadata are an old copy, or whether another MDS has taken its place.
type witnesses struct {
	// of are the chunkservers that count: at the start, those with replicas, or all if there were none yet.
	of map[backend.ServerID]bool

	mu sync.Mutex // guards the fields below
	// since is when the history began for this MDS, and last when any witness was heard.
	since, last time.Time
	heardAt     map[backend.ServerID]time.Time
	// counted is how many of those that count were heard.
	counted int
	// replacement: one that is not among them has answered, and has data. It may have replaced them.
	replacement bool
	// outvoted: more chunkservers follow another MDS.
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

// begin forgets who was heard: another history begins.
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

// need is a majority.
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

// expect has requests wait longer, once. Call it with mu held.
func (w *witnesses) expect() {
	if w.expected.IsZero() {
		w.expected = time.Now().Add(doubtTimeout)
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

// doubt says why the metadata may not be the newest, "" if they are. If so, it also says when to ask again, and
// until when that is worth while.
func (c *Cluster) doubt() (why string, changed <-chan struct{}, until time.Time) {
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

// AwaitWitnesses waits until chunkservers have said that these metadata are the newest, if Options.Survey
// announces that they are asked. Call it before ids are given out, data is deleted, or a segment is said not to
// exist. backend.ErrUnreachable if they do not.
func (c *Cluster) AwaitWitnesses(ctx context.Context) error {
	if err := c.AwaitSurvey(ctx); err != nil || c == nil || c.opts.Survey == nil {
		return err
	}
	for began := time.Now(); ; {
		why, changed, until := c.doubt()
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
