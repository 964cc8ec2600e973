//go:build planted && !race

package simcluster

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
)

// A try fails the run if it has got the same refusal maxRefusals times, over at least maxRefusedFor, while no fault
// began or ended. That is longer than any timeout that lets the cluster notice a fault.
const (
	maxRefusals   = 5
	maxRefusedFor = 15 * time.Second
)

// refusals finds tries that are repeated without a reason to expect another answer. It sees the operations of
// gateways, the commands of clients, the installations of raft snapshots, and the warnings of servers.
type refusals struct {
	mu sync.Mutex
	// seen has the refusals since the last change of the faults.
	seen map[string]streak
	// healthy: the cluster has no fault, so no warning has a reason to repeat.
	healthy bool
}

type streak struct {
	count       int
	first, last time.Time
}

// faultsChanged gives every try a reason to expect another answer.
func (r *refusals) faultsChanged(healthy bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen, r.healthy = nil, healthy
}

// refused notes that a try has failed.
func (r *refusals) refused(c *cluster, try string, err error) {
	key, now := fmt.Sprintf("%s: %v", try, err), time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.seen == nil {
		r.seen = map[string]streak{}
	}
	s := r.seen[key]
	if now.Sub(s.last) > maxRefusedFor {
		s = streak{first: now}
	}
	s.count, s.last = s.count+1, now
	r.seen[key] = s
	if s.count >= maxRefusals && now.Sub(s.first) >= maxRefusedFor {
		delete(r.seen, key)
		c.violate("a refusal repeats with nothing changed, %d times in %v: %s", s.count, now.Sub(s.first).Round(time.Second), key)
	}
}

// repeats reports whether a try keeps getting a refusal that contains some text.
func (r *refusals) repeats(text string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, s := range r.seen {
		if s.count >= maxRefusals && time.Since(s.last) < maxRefusedFor/3 && strings.Contains(key, text) {
			return true
		}
	}
	return false
}

// warned counts a warning with an error as a refusal, while the cluster has no fault.
func (r *refusals) warned(p *process, warning slog.Record) {
	r.mu.Lock()
	healthy := r.healthy
	r.mu.Unlock()
	for a := range warning.Attrs {
		if err, is := a.Value.Any().(error); is && healthy {
			r.refused(p.c, p.host+": "+warning.Message, err)
		}
	}
}

// watchedChunks shows the refusals of a gateway's operations. It also plays release 3: see settings.oldZeroing.
type watchedChunks struct {
	*remote.Chunks
	g *gateway
}

func (w watchedChunks) Submit(op *backend.Op) {
	if _, detached := w.g.c.detached.Load(op.Volume); detached && w.g.c.oldZeroing && op.Kind == backend.OpZero && op.Flags.Has(backend.FlagNoHole) {
		op.Flags &^= backend.FlagClone
	}
	op.Done = &watchedOp{w.g, op.Done}
	w.Chunks.Submit(op)
}

type watchedOp struct {
	g    *gateway
	done backend.Completer
}

func (w *watchedOp) OpDone(op *backend.Op) {
	// A read with a timeout may go to any replica. Its failure only sends it to the next.
	if c := w.g.c; op.Err != nil && op.Timeout == 0 && w.g.life.Err() == nil {
		c.refusals.refused(c, fmt.Sprintf("%v %d of %d+%d of %v in epoch %d at %v", op.Kind, op.Seq, op.Off, op.Len, op.Chunk.ID, op.Epoch, op.Server), op.Err)
	}
	op.Done = w.done
	w.done.OpDone(op)
}
