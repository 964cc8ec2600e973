package remote

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// If the leader confirms a read with its followers, the read takes two round trips in a row. So the leader names a
// voter in its reply, and for its next reads the client asks that follower itself, in parallel with the leader: see
// backend.Voter. If the voter refuses or is late, the read fails with a temporary error, and the leader confirms the
// retry itself.

// voterPause is how long a follower is not asked after it has failed as a voter.
const voterPause = 10 * time.Second

var errNoVoter = fmt.Errorf("%w: a follower has not confirmed the read in time", backend.ErrOverload)

// voters is what a client knows of one server as a leader and as a voter.
type voters struct {
	// named has the backend.Voter that the server has last named for each backend.CopysetID.
	named sync.Map
	// pausedUntil is when the server may be asked as a voter again, in Unix nanoseconds.
	pausedUntil atomic.Int64
}

// confirmedRead is a read that is complete when both the leader and the voter have answered.
type confirmedRead struct {
	c      *Chunks
	op     *backend.Op
	done   backend.Completer
	leader *server
	voter  *server // nil if none is asked
	// ask is the operation at the voter.
	ask  backend.Op
	sent backend.Voter
	// unfinished counts which of op and ask are not complete.
	unfinished atomic.Int32
	// timeout cancels ask. The completion of op sets it, before it decrements unfinished.
	timeout *time.Timer
}

// submitConfirmed is Submit for a read that needs a confirmation.
func (c *Chunks) submitConfirmed(op *backend.Op, leader *server) {
	r := &confirmedRead{c: c, op: op, done: op.Done, leader: leader, sent: backend.Voter{Wanted: true}}
	r.unfinished.Store(1)
	if named, known := leader.voters.named.Load(op.Chunk.Copyset); known {
		r.askVoter(named.(backend.Voter))
	}
	op.Voter, op.Done = r.sent, r
	leader.submit(op)
}

// askVoter sends the confirmation request to the voter, unless that server is paused or not connected.
func (r *confirmedRead) askVoter(named backend.Voter) {
	s := r.c.server(named.Server)
	if s == nil || time.Now().UnixNano() < s.voters.pausedUntil.Load() {
		return
	}
	if _, up := s.channel(r.op.Chunk.Copyset).load(); !up {
		return
	}
	r.voter, r.sent = s, named
	r.ask = backend.Op{
		Kind: backend.OpRead, Volume: r.op.Volume, Epoch: r.op.Epoch, Chunk: r.op.Chunk, Grant: r.op.Grant,
		Server: named.Server, Voter: named, Done: r,
	}
	r.unfinished.Add(1)
	s.submit(&r.ask)
}

// OpDone implements backend.Completer, for the read and for the ask.
func (r *confirmedRead) OpDone(op *backend.Op) {
	if op == r.op && r.unfinished.Load() > 1 {
		if r.needsVoter() {
			r.voter.channel(op.Chunk.Copyset).wakeSender()
			// The request may have been sent only by this flush, so allow two round trips.
			r.timeout = time.AfterFunc(2*timing.Of(r.c.where).RoundTrip(), func() { r.c.Cancel(&r.ask) })
		} else {
			r.c.Cancel(&r.ask)
		}
	}
	if r.unfinished.Add(-1) == 0 {
		r.finish()
	}
}

// needsVoter says that the leader has answered with data, and has left the confirmation to the voter.
func (r *confirmedRead) needsVoter() bool {
	return r.voter != nil && r.op.Err == nil && r.op.Voter == r.sent
}

func (r *confirmedRead) finish() {
	if r.timeout != nil {
		r.timeout.Stop()
	}
	op, err := r.op, r.op.Err
	switch {
	case r.needsVoter() && (r.ask.Err != nil || r.ask.Voter != r.sent):
		r.voter.voters.pausedUntil.Store(time.Now().Add(voterPause).UnixNano())
		err = errNoVoter
	case r.needsVoter():
	case err == nil && op.Voter.Server != 0:
		r.leader.voters.named.Store(op.Chunk.Copyset, op.Voter)
	default:
		r.leader.voters.named.Delete(op.Chunk.Copyset)
	}
	op.Voter, op.Done = backend.Voter{}, r.done
	complete(op, err)
}
