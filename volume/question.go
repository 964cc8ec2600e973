package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// A request that needs an answer of the cluster before it can proceed is parked under its
// question. However many requests wait for the same answer, the question is asked once at a time,
// and again until there is an answer. A request waits no longer than Options.Deadline, and only
// while its client wants the outcome.

// question is what parked requests wait to know.
type question struct {
	topic   topic
	segment backend.SegmentIndex
}

type topic uint8

const (
	// topicClaim: do all copysets refuse earlier opens? See claim.
	topicClaim topic = iota
	// topicOwner: does this open still own the volume?
	topicOwner
	// topicSegment: has the owner of a followed volume allocated the segment? Or, before a restore, that of
	// a partial one?
	topicSegment
	// topicSpace: which chunks does the segment get?
	topicSpace
)

// topicNames says who has the answer.
var topicNames = [...]string{"all copysets to refuse the gateway that had the volume", "a copyset or the MDS", "the MDS", "the MDS"}

// waiters are the requests that wait for one answer.
type waiters struct {
	now []*Request // get the answer to the present call
	// late came after that call was made, and need the next one: in between, another gateway may
	// have allocated the segment and written there.
	late []*Request
}

const (
	// checkParkedEvery is how often checkParked runs.
	checkParkedEvery = 100 * time.Millisecond
	// checkOwnerAfter is how long a request may wait for Meta before a copyset is asked whether
	// this open still owns the volume.
	checkOwnerAfter = time.Second
)

// questionFor returns the question that r must wait for at a segment that is not in the table. It
// returns false if the segment is known to be a hole, which r can serve.
func (v *Volume) questionFor(r *Request, index backend.SegmentIndex, now time.Time) (question, bool) {
	switch {
	case v.needsSpace(r):
		return question{topicSpace, index}, true
	case r.hole == allHoles, r.hole == int64(index), v.knowsHoles(now):
		return question{}, false
	case v.follows, v.partial:
		return question{topicSegment, index}, true
	}
	return question{topic: topicOwner}, true
}

// park makes r wait for the answer to q.
func (v *Volume) park(q question, r *Request) {
	v.parkedMu.Lock()
	defer v.parkedMu.Unlock()
	if w := v.parked[q]; w != nil {
		w.late = append(w.late, r)
		return
	}
	v.parked[q] = &waiters{now: []*Request{r}}
	if len(v.parked) == 1 {
		v.scheduleCheck()
	}
	v.resolvers.Go(func() {
		for v.answer(q) {
		}
	})
}

// answer gets the answer, and lets the requests proceed that waited for it. It returns whether to
// ask again, for later ones.
func (v *Volume) answer(q question) (again bool) {
	segment, err := v.find(q)
	v.parkedMu.Lock()
	w := v.parked[q]
	answered := w.now
	w.now, w.late = w.late, nil
	if err != nil || segment != nil || q.topic == topicClaim {
		answered, w.now = append(answered, w.now...), nil // the answer will not change
	}
	if again = len(w.now) > 0; !again {
		delete(v.parked, q)
	}
	v.parkedMu.Unlock()
	for _, r := range answered {
		if err != nil {
			r.fail(err)
			r.windowDone() // split's count
			continue
		}
		switch {
		case q.topic == topicOwner:
			r.hole = allHoles
		case q.topic == topicSegment && segment == nil:
			r.hole = int64(q.segment)
		}
		v.proceed(r)
	}
	return again
}

// find gets the answer, while requests wait for it.
func (v *Volume) find(q question) (segment *backend.Segment, err error) {
	switch q.topic {
	case topicClaim:
		return nil, v.AwaitClaim(v.ctx)
	case topicOwner:
		return nil, v.prove(v.ctx)
	}
	err = v.retryMeta(func() bool { return v.hasWaiters(q) }, func() (err error) {
		segment, err = v.lookUp(v.ctx, q)
		return err
	})
	if errors.Is(err, backend.ErrStaleEpoch) {
		v.router.FailAll(err)
	}
	return segment, err
}

// lookUp asks Meta for a segment. It returns nil if the segment is not allocated.
func (v *Volume) lookUp(ctx context.Context, q question) (*backend.Segment, error) {
	var s backend.Segment
	var err error
	if q.topic == topicSpace {
		s, err = v.meta.AllocateSegment(ctx, v.id, v.epoch, q.segment)
	} else {
		s, err = v.meta.Segment(ctx, v.id, q.segment)
	}
	switch {
	case q.topic == topicSegment && errors.Is(err, backend.ErrNotFound):
		return nil, v.checkExists(ctx)
	case err != nil:
		return nil, fmt.Errorf("segment %d of %v: %w", q.segment, v.id, err)
	}
	v.lease.addSegment(&s)
	return &s, nil
}

// retryMeta repeats a call of Meta while Meta cannot be reached and the result is wanted.
func (v *Volume) retryMeta(wanted func() bool, call func() error) error {
	for n := 0; ; n++ {
		err := call()
		if !errors.Is(err, backend.ErrUnreachable) || v.ctx.Err() != nil || !wanted() {
			return err
		}
		select {
		case <-time.After(route.Pause(n)):
		case <-v.ctx.Done():
		}
	}
}

func (v *Volume) hasWaiters(q question) bool {
	v.parkedMu.Lock()
	defer v.parkedMu.Unlock()
	w := v.parked[q]
	return len(w.now)+len(w.late) > 0
}

// scheduleCheck makes checkParked run after checkParkedEvery. The caller holds parkedMu.
func (v *Volume) scheduleCheck() {
	if v.parkedTimer == nil {
		v.parkedTimer = time.AfterFunc(checkParkedEvery, v.checkParked)
	} else {
		v.parkedTimer.Reset(checkParkedEvery)
	}
}

// checkParked fails the requests that must not wait any longer. If one has waited for Meta for
// checkOwnerAfter, it also starts checkOwner.
func (v *Volume) checkParked() {
	var expired []*Request
	metaSilent := false
	v.parkedMu.Lock()
	for q, w := range v.parked {
		expire := func(r *Request) bool {
			metaSilent = metaSilent || q.topic == topicSpace && Now().Sub(r.Arrived) > checkOwnerAfter
			err := v.waitsTooLong(r, q)
			if err == nil {
				return false
			}
			r.fail(err)
			expired = append(expired, r)
			return true
		}
		w.now, w.late = slices.DeleteFunc(w.now, expire), slices.DeleteFunc(w.late, expire)
	}
	if len(v.parked) > 0 {
		v.scheduleCheck()
	}
	// resolvers.Go is safe here: parked requests keep the volume open, and Close waits for
	// resolvers only after them.
	if metaSilent && v.Replicated() && !v.checkingOwner {
		v.checkingOwner = true
		v.resolvers.Go(v.checkOwner)
	}
	v.parkedMu.Unlock()
	for _, r := range expired {
		r.windowDone() // split's count
	}
}

// checkOwner makes all requests fail if another gateway has taken the volume over; see prove.
func (v *Volume) checkOwner() {
	ctx, cancel := context.WithTimeout(v.ctx, checkOwnerAfter)
	defer cancel()
	_ = v.prove(ctx)
	v.parkedMu.Lock()
	defer v.parkedMu.Unlock()
	v.checkingOwner = false
}

// waitsTooLong returns the error of a request that must not wait any longer, or nil.
func (v *Volume) waitsTooLong(r *Request, q question) error {
	why := ""
	switch d := v.deadline; {
	case v.Lost() != nil:
		return v.Lost()
	case r.Unwanted():
		why = "its client is gone"
	case d > 0 && Now().Sub(r.Arrived) >= d:
		why = fmt.Sprintf("gave up after %v", d)
	default:
		return nil
	}
	return fmt.Errorf("%w: %v at %d: %s: waited for %s", backend.ErrIO, r.Op, r.Off, why, topicNames[q.topic])
}
