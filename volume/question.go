package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// parking holds the requests that need an answer from the cluster, so that no stage of the pipeline has to block. They
// are grouped by question. However many requests wait for the same answer, only one call is in flight for it, and is
// repeated until there is an answer. A request waits no longer than Options.Deadline, and only while its client wants
// the outcome.
type parking struct {
	*common
	segments *segmentMap
	lease    *lease
	proceed  func(*Request) // gets each request that has its answer

	mu            sync.Mutex // guards all below
	parked        map[question]*waiters
	timer         *time.Timer // runs while requests are parked
	checkingOwner bool        // checkOwner runs
}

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
	// topicSegment: has the segment been allocated? A follower must ask that, and so must the owner of a volume whose
	// table is partial.
	topicSegment
	// topicSpace: which chunks does the segment get?
	topicSpace
)

// topicNames says, for error messages, what a request with each topic waits for.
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
func (pk *parking) questionFor(r *Request, index backend.SegmentIndex) (question, bool) {
	switch {
	case r.needsSpace():
		return question{topicSpace, index}, true
	case r.hole == allHoles, r.hole == int64(index):
		return question{}, false
	case !pk.knowsHoles():
		return question{topicSegment, index}, true
	}
	// A read need not park here: its proof was requested at its submission, and runs in parallel with its IO.
	return question{topic: topicOwner}, r.Op.Changes() && pk.canLose()
}

// runsInParallel reports whether r does its IO while q is being asked, so that only its completion waits for the answer.
func (q question) runsInParallel(r *Request) bool {
	return q.topic == topicOwner && r.Op == backend.OpRead
}

// abandon ends the wait of a request that has failed.
func (q question) abandon(r *Request) {
	if q.runsInParallel(r) {
		r.complete()
	} else {
		r.windowDone() // drop the count that split has taken
	}
}

// park makes r wait for the answer to q.
func (pk *parking) park(q question, r *Request) {
	pk.mu.Lock()
	defer pk.mu.Unlock()
	if w := pk.parked[q]; w != nil {
		w.late = append(w.late, r)
		return
	}
	pk.parked[q] = &waiters{now: []*Request{r}}
	if len(pk.parked) == 1 {
		pk.scheduleCheck()
	}
	pk.resolvers.Go(func() {
		for pk.answer(q) {
		}
	})
}

// answer asks q once, and releases the requests that waited for it. It returns true if later requests need another
// call.
func (pk *parking) answer(q question) (again bool) {
	segment, err := pk.find(q)
	pk.mu.Lock()
	w := pk.parked[q]
	answered := w.now
	w.now, w.late = w.late, nil
	if err != nil || segment != nil || q.topic == topicClaim {
		answered, w.now = append(answered, w.now...), nil // the answer will not change
	}
	again = len(w.now) > 0
	if !again {
		delete(pk.parked, q)
	}
	pk.mu.Unlock()
	for _, r := range answered {
		if err != nil {
			r.fail(err)
			q.abandon(r)
			continue
		}
		switch {
		case q.runsInParallel(r):
			r.complete()
			continue
		case q.topic == topicOwner:
			r.hole = allHoles
		case q.topic == topicSegment && segment == nil:
			r.hole = int64(q.segment)
		}
		pk.proceed(r)
	}
	return again
}

// find gets the answer to q. It retries for as long as requests wait for it.
func (pk *parking) find(q question) (segment *backend.Segment, err error) {
	switch q.topic {
	case topicClaim:
		return nil, pk.lease.awaitClaim(pk.ctx)
	case topicOwner:
		return nil, pk.lease.prove(pk.ctx)
	}
	err = pk.retryMeta(func() bool { return pk.hasWaiters(q) }, func() (err error) {
		segment, err = pk.segments.lookUp(pk.ctx, q)
		return err
	})
	if errors.Is(err, backend.ErrStaleEpoch) {
		pk.router.FailAll(err)
	}
	return segment, err
}

// retryMeta repeats a call of Meta while Meta cannot be reached and the result is wanted.
func (v *common) retryMeta(wanted func() bool, call func() error) error {
	for n := 0; ; n++ {
		err := call()
		if !errors.Is(err, backend.ErrUnreachable) || v.ctx.Err() != nil || !wanted() {
			return err
		}
		waits.Sleep(v.ctx, route.Pause(n))
	}
}

func (pk *parking) hasWaiters(q question) bool {
	pk.mu.Lock()
	defer pk.mu.Unlock()
	w := pk.parked[q]
	return len(w.now)+len(w.late) > 0
}

// scheduleCheck makes checkParked run after checkParkedEvery. The caller holds mu.
func (pk *parking) scheduleCheck() {
	if pk.timer == nil {
		pk.timer = time.AfterFunc(checkParkedEvery, pk.checkParked)
	} else {
		pk.timer.Reset(checkParkedEvery)
	}
}

// checkParked fails the requests that must not wait any longer. If one has waited for Meta for
// checkOwnerAfter, it also starts checkOwner.
func (pk *parking) checkParked() {
	expired := map[*Request][]question{}
	metaSilent := false
	pk.mu.Lock()
	for q, w := range pk.parked {
		expire := func(r *Request) bool {
			metaSilent = metaSilent || q.topic == topicSpace && Now().Sub(r.Arrived) > checkOwnerAfter
			err := pk.waitsTooLong(r, q)
			if err == nil {
				return false
			}
			r.fail(err)
			expired[r] = append(expired[r], q)
			return true
		}
		w.now, w.late = slices.DeleteFunc(w.now, expire), slices.DeleteFunc(w.late, expire)
	}
	if len(pk.parked) > 0 {
		pk.scheduleCheck()
	}
	// resolvers.Go is safe here: parked requests keep the volume open, and Close waits for
	// resolvers only after them.
	if metaSilent && pk.replicated() && !pk.checkingOwner {
		pk.checkingOwner = true
		pk.resolvers.Go(pk.checkOwner)
	}
	pk.mu.Unlock()
	for r, questions := range expired {
		for _, q := range questions {
			q.abandon(r)
		}
	}
}

// checkOwner makes all requests fail if another gateway has taken the volume over; see prove.
func (pk *parking) checkOwner() {
	ctx, cancel := context.WithTimeout(pk.ctx, checkOwnerAfter)
	defer cancel()
	_ = pk.lease.prove(ctx)
	pk.mu.Lock()
	defer pk.mu.Unlock()
	pk.checkingOwner = false
}

// waitsTooLong returns the error of a request that must not wait any longer, or nil.
func (v *common) waitsTooLong(r *Request, q question) error {
	why := ""
	switch d := v.deadline; {
	case v.router.Fatal() != nil:
		return v.router.Fatal()
	case r.Unwanted():
		why = "its client is gone"
	case d > 0 && Now().Sub(r.Arrived) >= d:
		why = fmt.Sprintf("gave up after %v", d)
	default:
		return nil
	}
	return fmt.Errorf("%w: %v at %d: %s: waited for %s", backend.ErrIO, r.Op, r.Off, why, topicNames[q.topic])
}
