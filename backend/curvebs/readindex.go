package curvebs

import (
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// leaderLease is how long a server that has committed an entry is certain to be the only leader. After they receive the
// entry, its followers start no election for Curve's election timeout. leaderLease is half of the default timeout.
const leaderLease = 500 * time.Millisecond

// readIndex keeps the reads of one copyset out of its raft log, without letting them be stale.
//
// Before release 2.7, a leader puts a read into the log unless the read names an index that it has applied. It does
// not check that it still leads. There are two ways to name an index safely:
//
//   - The owner of a volume has seen the index of each of its writes. It names the highest index that it has seen, and
//     a deposed leader that lacks a write has not applied that.
//   - Other readers cannot know what was written. They send a read through the log, and then trust that server for
//     leaderLease. Owners do so too while they find only missing chunks, as such a read does not advance the
//     leader's applied index.
//
// Later releases ignore the index.
type readIndex struct {
	mu sync.Mutex // guards all below
	// highest is the highest log index in any answer.
	highest uint64
	// applied is set if the server that reported highest counts it as applied.
	applied bool
	// leader is the server that last committed a request of this client, or nil.
	leader *server
	// confirmed is when that request was sent, and confirming when a read was last sent through the log to renew the
	// lease.
	confirmed, confirming time.Time
}

// forRead returns the index for a read at a server, or nil if the read must go through the log.
func (x *readIndex) forRead(at *server, owner bool) *uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	if owner && x.applied {
		return new(x.highest)
	}
	// One read renews the lease when half of it is over, while the others still use it.
	if now := time.Now(); at != x.leader || now.Sub(x.confirmed) >= leaderLease || now.Sub(x.confirming) >= leaderLease/2 {
		x.confirming = now
		return nil
	}
	return new(uint64(0))
}

// note updates the index and the lease from a server's answer. sent is when the request was sent.
func (x *readIndex) note(at *server, request *curvepb.ChunkRequest, answer *curvepb.ChunkResponse, sent time.Time) {
	status, index := answer.GetStatus(), answer.GetAppliedIndex()
	if answer.AppliedIndex == nil || status != curvepb.OK && status != curvepb.NoChunk {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if index < x.highest {
		return
	}
	x.highest, x.applied = index, status == curvepb.OK || index == x.highest && x.applied
	if request.AppliedIndex == nil {
		x.leader, x.confirmed = at, sent
	} else if at != x.leader {
		x.leader = nil
	}
}

func (c *chunks) readIndexOf(copyset backend.CopysetID) *readIndex {
	x, known := c.readIndexes.Load(copyset)
	if !known {
		x, _ = c.readIndexes.LoadOrStore(copyset, new(readIndex))
	}
	return x.(*readIndex)
}
