package schedule

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/internal/ordered"
)

// index is a gateway's copy of the schedules. It finds those that are due or fail without a look at the others.
// A record in it is replaced, but never changed.
type index struct {
	host string

	mu    sync.Mutex // guards all below
	byKey map[string]*record
	// byNext has the schedules whose turns this machine may take, the next one first. byLast has the same, first
	// the one whose last turn was the latest.
	byNext, byLast *ordered.Set[*record]
	// failed has those with an Error by their keys, and byTask those with a Task.
	failed, byTask map[string]*record
}

func newIndex(host string) *index {
	byKey := func(a, b *record) int { return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Target, b.Target)) }
	return &index{
		host: host, byKey: map[string]*record{}, failed: map[string]*record{}, byTask: map[string]*record{},
		byNext: ordered.NewSet(func(a, b *record) int { return cmp.Or(a.Next.Compare(b.Next), byKey(a, b)) }),
		byLast: ordered.NewSet(func(a, b *record) int { return cmp.Or(b.lastTurn().Compare(a.lastTurn()), byKey(a, b)) }),
	}
}

func (r *record) lastTurn() time.Time { return r.Next.Add(-r.Every) }

// apply is that of records.Follow.
func (x *index) apply(changed []backend.Record) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, stored := range changed {
		if old := x.byKey[stored.Key]; old != nil {
			delete(x.byKey, stored.Key)
			delete(x.failed, stored.Key)
			delete(x.byTask, old.Task)
			x.byNext.Remove(old)
			x.byLast.Remove(old)
		}
		if r := decode(stored); r != nil { // a deleted one has no data
			x.add(stored.Key, r)
		}
	}
}

func (x *index) add(key string, r *record) {
	x.byKey[key] = r
	if r.Error != "" {
		x.failed[key] = r
	}
	if r.Task != "" {
		x.byTask[r.Task] = r
	}
	if r.Host == "" || r.Host == x.host {
		x.byNext.Add(r)
		x.byLast.Add(r)
	}
}

// due returns the schedules whose turn has come, and when the next of the others is due; zero for never.
func (x *index) due(now time.Time) (due []*record, next time.Time) {
	x.mu.Lock()
	defer x.mu.Unlock()
	all := x.byNext.All()
	due = ordered.While(all, func(r *record) bool { return !r.Next.After(now) })
	if len(due) < len(all) {
		next = all[len(due)].Next
	}
	// A turn that is too far away was set by a clock that was wrong.
	misdated := ordered.While(x.byLast.All(), func(r *record) bool { return r.lastTurn().Sub(now) > 24*time.Hour })
	return slices.Concat(due, misdated), next
}

// isCurrent says whether no newer version of a record is known.
func (x *index) isCurrent(r *record) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.byKey[r.key()] == r
}

func (x *index) hasTasks() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.byTask) > 0
}

// failing returns the schedules whose last turn, or its task, has failed, by their keys.
func (x *index) failing(taskErrors map[string]string) map[string]*record {
	x.mu.Lock()
	defer x.mu.Unlock()
	found := maps.Clone(x.failed)
	for id, why := range taskErrors {
		if r := x.byTask[id]; r != nil && why != "" {
			found[r.key()] = r
		}
	}
	return found
}
