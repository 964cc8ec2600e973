package task

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/ordered"
)

// index is a gateway's copy of the task records, without those that only a newer gateway understands. Its sorted sets
// answer each query without scanning all tasks. A record in it may be replaced, but is never modified.
type index struct {
	// queues says whether a task only waits for a free slot of this gateway.
	queues  func(*record) bool
	queueOf func(*record) string

	mu    sync.Mutex // guards all below
	byKey map[string]*record
	// Invariant: each task of byKey is in exactly one of these three sets. queued is sorted by queue and age, active by
	// age, and ended by the time of the end.
	queued, active, ended *ordered.Set[*record]
	// byResource has the tasks with a Resource, and byNeeds those with Needs, each sorted by that field.
	byResource, byNeeds *ordered.Set[*record]
	// troubled has the tasks with an Error or a Trouble.
	troubled *ordered.Set[*record]
}

func byAge(a, b *record) int { return cmp.Or(a.Created.Compare(b.Created), cmp.Compare(a.ID, b.ID)) }

func newIndex(queues func(*record) bool, queueOf func(*record) string) *index {
	return &index{
		queues: queues, queueOf: queueOf, byKey: map[string]*record{},
		queued: ordered.NewSet(func(a, b *record) int { return cmp.Or(cmp.Compare(a.queue, b.queue), byAge(a, b)) }),
		active: ordered.NewSet(byAge), troubled: ordered.NewSet(byAge),
		ended:      ordered.NewSet(func(a, b *record) int { return cmp.Or(a.Ended.Compare(b.Ended), byAge(a, b)) }),
		byResource: ordered.NewSet(func(a, b *record) int { return cmp.Or(cmp.Compare(a.Resource, b.Resource), byAge(a, b)) }),
		byNeeds:    ordered.NewSet(func(a, b *record) int { return cmp.Or(cmp.Compare(a.Needs, b.Needs), byAge(a, b)) }),
	}
}

// apply is the callback for records.Follow. It brings the index up to date with changed records.
func (x *index) apply(changed []backend.Record) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, stored := range changed {
		if old := x.byKey[stored.Key]; old != nil {
			delete(x.byKey, stored.Key)
			for _, set := range []*ordered.Set[*record]{x.queued, x.active, x.ended, x.byResource, x.byNeeds, x.troubled} {
				set.Remove(old)
			}
		}
		if rec, err := decode(stored); err == nil { // a deleted one has no data
			x.byKey[stored.Key], rec.queue, rec.seen = rec, x.queueOf(rec), time.Now()
			x.add(rec)
		}
	}
}

func (x *index) add(rec *record) {
	switch {
	case rec.State.Ended():
		x.ended.Add(rec)
	case x.queues(rec):
		x.queued.Add(rec)
	default:
		x.active.Add(rec)
	}
	if rec.Resource != "" {
		x.byResource.Add(rec)
	}
	if rec.Needs != "" {
		x.byNeeds.Add(rec)
	}
	if rec.Error != "" || rec.Trouble != "" {
		x.troubled.Add(rec)
	}
}

// all returns the tasks, oldest first.
func (x *index) all() []*record {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.SortedFunc(maps.Values(x.byKey), byAge)
}

// workingOn returns the tasks whose Resource begins with a prefix.
func (x *index) workingOn(prefix string) []*record {
	x.mu.Lock()
	defer x.mu.Unlock()
	from := x.byResource.From(&record{Task: Task{Resource: prefix}})
	return slices.Clone(ordered.While(from, func(rec *record) bool { return strings.HasPrefix(rec.Resource, prefix) }))
}

// using returns the tasks that work on a resource, or need it.
func (x *index) using(resource string) []*record {
	x.mu.Lock()
	defer x.mu.Unlock()
	first := &record{Task: Task{Resource: resource, Needs: resource}}
	return slices.Concat(
		ordered.While(x.byResource.From(first), func(rec *record) bool { return rec.Resource == resource }),
		ordered.While(x.byNeeds.From(first), func(rec *record) bool { return rec.Needs == resource }))
}

// mayFail returns the tasks with an error or a trouble, and those whose trouble may not be stored yet.
func (x *index) mayFail() []*record {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.Concat(x.troubled.All(), x.active.All())
}

// unfinished returns the tasks that have not ended, oldest first. Of the waiting tasks of each queue, it returns only
// the first ofQueue.
func (x *index) unfinished(ofQueue int) []*record {
	x.mu.Lock()
	defer x.mu.Unlock()
	found := slices.Clone(x.active.All())
	for rest := x.queued.All(); len(rest) > 0; {
		later := x.queued.From(&record{queue: rest[0].queue + "\x00"})
		found, rest = append(found, rest[:min(len(rest)-len(later), ofQueue)]...), later
	}
	slices.SortFunc(found, byAge)
	return found
}

// expired returns the tasks that need not be listed any longer. A search for the garbage of backups relies on
// KeepEnded, so it is counted by this gateway's monotonic clock, and not from the stored time of day.
func (x *index) expired() []*record {
	x.mu.Lock()
	defer x.mu.Unlock()
	ended := x.ended.All()
	older := ended[:max(0, len(ended)-keepCount)]
	return slices.Clone(ordered.While(older, func(rec *record) bool { return time.Since(rec.seen) > KeepEnded }))
}
