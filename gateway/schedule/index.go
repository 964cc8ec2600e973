package schedule

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/ordered"
)

// index is a gateway's copy of the schedule records. It finds those that are due or failing without scanning all of
// them. A record in it may be replaced, but is never modified.
type index struct {
	hosts []string
	now   func() time.Time

	mu    sync.Mutex // guards all below
	byKey map[string]*record
	// byNext has the schedules that this machine may run, sorted by their next turn. byLast has the same schedules,
	// sorted by their last turn, the latest first.
	byNext, byLast *ordered.Set[*record]
	// elsewhere has the schedules of other machines, the next one first.
	elsewhere *ordered.Set[*record]
	// failed has those with an Error by their keys, and byTask those with a Task.
	failed, byTask map[string]*record
}

func newIndex(now func() time.Time, hosts ...string) *index {
	byKey := func(a, b *record) int { return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Target, b.Target)) }
	byNext := func(a, b *record) int { return cmp.Or(a.Next.Compare(b.Next), byKey(a, b)) }
	return &index{
		hosts: hosts, now: now, byKey: map[string]*record{}, failed: map[string]*record{}, byTask: map[string]*record{},
		byNext: ordered.NewSet(byNext), elsewhere: ordered.NewSet(byNext),
		byLast: ordered.NewSet(func(a, b *record) int { return cmp.Or(b.lastTurn().Compare(a.lastTurn()), byKey(a, b)) }),
	}
}

func (r *record) lastTurn() time.Time { return r.Next.Add(-r.Every) }

// apply is the callback for records.Follow. It brings the index up to date with changed records.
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
			x.elsewhere.Remove(old)
		}
		if r := decode(stored); r != nil { // a deleted one has no data
			x.add(stored.Key, r)
		}
	}
}

func (x *index) add(key string, r *record) {
	x.byKey[key], r.reallyDue = r, time.Now().Add(r.Next.Sub(x.now()))
	if r.Error != "" {
		x.failed[key] = r
	}
	if r.Task != "" {
		x.byTask[r.Task] = r
	}
	if r.Host == "" || slices.Contains(x.hosts, r.Host) {
		x.byNext.Add(r)
		x.byLast.Add(r)
	} else {
		x.elsewhere.Add(r)
	}
}

// overdue returns the schedules of other machines that have missed their turn. next is when the next one would count as
// missed, or zero if there is none. The caller holds mu.
func (x *index) overdue(now time.Time) (missed []*record, next time.Time) {
	all := x.elsewhere.All()
	missed = ordered.While(all, func(r *record) bool { return now.Sub(r.Next) >= overdueAfter })
	if len(missed) < len(all) {
		next = all[len(missed)].Next.Add(overdueAfter)
	}
	return missed, next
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
	if _, missed := x.overdue(now); !missed.IsZero() && (next.IsZero() || missed.Before(next)) {
		next = missed
	}
	// A turn that is too far away was set by a clock that was wrong.
	misdated := ordered.While(x.byLast.All(), func(r *record) bool { return r.lastTurn().Sub(now) > misdatedBy })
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

// failing returns the schedules whose last turn, or its task, has failed or was missed, by their keys.
func (x *index) failing(taskErrors map[string]string) map[string]*record {
	x.mu.Lock()
	defer x.mu.Unlock()
	found := maps.Clone(x.failed)
	for id, why := range taskErrors {
		if r := x.byTask[id]; r != nil && why != "" {
			found[r.key()] = r
		}
	}
	missed, _ := x.overdue(x.now())
	for _, r := range missed {
		late := *r
		late.Error = fmt.Sprintf("only the machine %q can reach the target, and it has missed its turn; if it has another name now, run `curve-nbd volume schedule set` there again", r.Host)
		found[r.key()] = &late
	}
	return found
}
