package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// witnessPatience is how long a request waits for witnesses: less than clients wait for an answer.
	witnessPatience = 1500 * time.Millisecond
	// minorityAfter is when fewer than half of the chunkservers are enough: those that are gone may be
	// gone for good.
	minorityAfter = 10 * time.Second
)

// witnesses are the chunkservers that have said to this MDS how far they know the metadata to have come.
// Before there are enough, it cannot know whether its metadata are an old copy, whose next ids others have
// got already.
type witnesses struct {
	// of are the chunkservers that count: at the start, those with replicas, or all if there were none yet.
	of map[backend.ServerID]bool

	mu  sync.Mutex // guards the fields below
	who map[backend.ServerID]struct{}
	// heir: one that is not among them has answered, and has data. It may have replaced them.
	heir bool
	// changed is closed and replaced with each one.
	changed chan struct{}
}

func (w *witnesses) init(t *topology) {
	w.of, w.who, w.changed = map[backend.ServerID]bool{}, map[backend.ServerID]struct{}{}, make(chan struct{})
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
}

// need is a majority.
func (w *witnesses) need() int {
	if len(w.of) == 0 {
		return 0
	}
	return len(w.of)/2 + 1
}

func (w *witnesses) heard(id backend.ServerID, hasData bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.heir = w.heir || hasData && !w.of[id]
	if _, known := w.who[id]; !known && w.of[id] {
		w.who[id] = struct{}{}
		close(w.changed)
		w.changed = make(chan struct{})
	}
}

func (w *witnesses) count() (n int, heir bool, changed <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.who), w.heir, w.changed
}

// AwaitWitnesses waits, before ids are given out, until chunkservers have said that these metadata are the
// newest, if Options.Survey announces that they are asked. backend.ErrUnreachable if they do not.
func (c *Cluster) AwaitWitnesses(ctx context.Context) error {
	if err := c.AwaitSurvey(ctx); err != nil || c == nil || !c.opts.Survey {
		return err
	}
	patience := time.NewTimer(witnessPatience)
	defer patience.Stop()
	for {
		n, heir, changed := c.witnesses.count()
		if n >= c.witnesses.need() || (n > 0 || heir) && c.now().Sub(c.start) >= minorityAfter {
			return nil
		}
		select {
		case <-changed:
		case <-patience.C:
			return fmt.Errorf("%w: the MDS has started, and only %d of %d chunkservers that it needs have answered: "+
				"without them it cannot know whether its metadata are the newest. Start the chunkservers", backend.ErrUnreachable, n, c.witnesses.need())
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
