package route

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// retryAction is what to do about an operation that failed.
type retryAction uint8

const (
	// retryRedirect: send it to the leader that the error names. If it names none, search.
	retryRedirect retryAction = iota
	// retrySearch: ask all peers who leads, and send it there.
	retrySearch
	// retryRefresh: retrySearch, after asking Meta for the peers.
	retryRefresh
	// retryLater: send it to the same leader after a back-off.
	retryLater
	// retryNever: the operation fails.
	retryNever
	// retryLost: another gateway has the volume; all operations fail.
	retryLost
)

// retryRow says what to do about one class of errors.
type retryRow struct {
	err    error
	reason string // in metrics
	action retryAction
	// unreachable says that the error means that the leader could not be reached.
	unreachable bool
	// pause is the back-off of retryLater.
	pause timing.Backoff
}

var (
	overloadPause = timing.Backoff{First: 2 * time.Millisecond, Last: 500 * time.Millisecond}
	// TroublePause is the back-off for failures that may take a while to be repaired.
	TroublePause = timing.Backoff{First: 100 * time.Millisecond, Last: 2 * time.Second}
)

// retryTable says what a volume does about each error of Replicas. The first row that matches applies. An operation is
// retried only if the answer may change: with another leader, more space, a peer that returns, or room in a queue. A
// resent change is not applied twice, because the replicas recognize its sequence number. The scripts in
// volume/testdata/failover test the rows.
var retryTable = []retryRow{
	{err: backend.ErrStaleEpoch, reason: "stale-epoch", action: retryLost},
	{err: backend.ErrNotLeader, reason: "not-leader", action: retryRedirect},
	{err: backend.ErrNoCopyset, reason: "no-copyset", action: retryRefresh},
	{err: backend.ErrUnreachable, reason: "unreachable", action: retrySearch, unreachable: true},
	{err: backend.ErrOutcomeUnknown, reason: "outcome-unknown", action: retrySearch},
	{err: backend.ErrOverload, reason: "overload", action: retryLater, pause: overloadPause},
	{err: backend.ErrNoSpace, reason: "no-space", action: retryLater, pause: TroublePause},
	{err: backend.ErrIO, reason: "io", action: retryLater, pause: TroublePause},
	// This error ends when the gateway is replaced, or when the chunkserver runs with --tls accept again.
	{err: backend.ErrDenied, reason: "denied", action: retryLater, pause: TroublePause},
	// No replica has a good copy. The leader has asked them all.
	{err: backend.ErrChecksum, reason: "checksum", action: retryNever},
	{err: backend.ErrInvalid, reason: "invalid", action: retryNever},
	{err: backend.ErrNotSupported, reason: "not-supported", action: retryNever},
	{err: backend.ErrReadOnly, reason: "read-only", action: retryNever},
	{err: backend.ErrClosed, reason: "closed", action: retryNever},
	// An unknown error may be temporary too.
	{err: nil, reason: "other", action: retryLater, pause: TroublePause},
}

// reasonCancelled, "taken-back" in metrics, counts operations that the volume has cancelled, to
// send them elsewhere or anew.
const reasonCancelled = "taken-back"

// reasonOtherReplica counts the reads that were passed on, because the chosen replica had refused them or was late.
const reasonOtherReplica = "other-replica"

// retryFor finds the row of an error.
func retryFor(err error) *retryRow {
	last := len(retryTable) - 1
	for i := range retryTable[:last] {
		if errors.Is(err, retryTable[i].err) {
			return &retryTable[i]
		}
	}
	return &retryTable[last]
}

// hint returns the leader that the error names, and its term.
func hint(err error) (leader backend.ServerID, term uint64) {
	var e *backend.NotLeaderError
	if errors.As(err, &e) {
		return e.Leader, e.Term
	}
	return 0, 0
}

// backOff returns the wait before the n-th retry, counted from 0. spread, in [0, 1), shortens it by up to half, so that
// operations that failed together are not retried together.
func (row *retryRow) backOff(n int, spread float64) time.Duration {
	d := row.pause.At(n)
	return (d - time.Duration(spread*float64(d)/2)).Truncate(100 * time.Microsecond)
}

// Pause is the wait before the n-th repetition of a call, counted from 0.
func Pause(n int) time.Duration { return overloadPause.At(n) }

// Retry repeats a backend call other than a backend.Op while its errors are temporary. It stops when ctx ends, the
// deadline has passed, or the volume is lost or closed.
func (r *Router) Retry(ctx context.Context, call func() error) error {
	if r == nil {
		return call()
	}
	began := time.Now()
	for n := 0; ; n++ {
		if err := r.Fatal(); err != nil {
			return err
		}
		err := call()
		if err == nil || ctx.Err() != nil || retryFor(err).action == retryNever || retryFor(err).action == retryLost {
			return err
		}
		if r.deadline > 0 && time.Since(began) >= r.deadline {
			return fmt.Errorf("gave up after %v: %w", r.deadline, err)
		}
		select {
		case <-time.After(Pause(n)):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case <-r.ctx.Done():
			return backend.ErrClosed
		}
	}
}
