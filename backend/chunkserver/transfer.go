package chunkserver

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
)

const (
	// transferTimeout bounds an ordinary transfer, which takes milliseconds if it works.
	transferTimeout = 300 * time.Millisecond
	// patientTransfer bounds one from a server that works, so that its changes have time to finish.
	patientTransfer = 2 * time.Second
	// forceEvery is the time between two followers that are made to campaign. It is longer than a
	// promise to this leader holds back votes.
	forceEvery = 300 * time.Millisecond
	// transferAgain is the least time between two transfers of one copyset. It doubles with each,
	// up to transferAgainMax, until the disk is healthy again. If all servers have bad disks, the
	// leadership comes back, and this server must serve meanwhile. If all disks are slow, an
	// election takes longer than this.
	transferAgain    = 2 * time.Second
	transferAgainMax = time.Minute
	forgetFactor     = 3
	// electionEntries is more than a leadership adds to a log on its way round three servers, with the
	// changes that each has in flight.
	electionEntries = 20
	// askTimeout bounds the question to the other voters who leads.
	askTimeout = 200 * time.Millisecond
)

// transfers moves leaderships away from a server that others can replace, one transfer at a time for
// each copyset.
type transfers struct {
	mu      sync.Mutex
	running map[backend.CopysetID]bool
	// forced is the term in which a copyset's followers were made to campaign.
	forced map[backend.CopysetID]uint64
	// next is when a copyset may be transferred again, wait the time between its last two
	// transfers.
	next map[backend.CopysetID]time.Time
	wait map[backend.CopysetID]time.Duration
	// applied is how far a copyset had got at its last transfer.
	applied map[backend.CopysetID]uint64
	// forgets: a copyset that stayed for forgetFactor times as long as it had to begins anew.
	forgets bool
	tasks   sync.WaitGroup
}

// transferOrder is a leadership that is to be transferred.
type transferOrder struct {
	ledCopyset
	to backend.ServerID // 0 for any
	// force makes followers campaign if the transfer fails.
	force bool
}

func (h *transfers) init() {
	h.running = make(map[backend.CopysetID]bool)
	h.forced = make(map[backend.CopysetID]uint64)
	h.applied = make(map[backend.CopysetID]uint64)
	h.reset()
}

// reset forgets how often copysets were transferred.
func (h *transfers) reset() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.next = make(map[backend.CopysetID]time.Time)
	h.wait = make(map[backend.CopysetID]time.Duration)
}

// begin says whether to transfer a copyset that is led in term now. If so, the caller must call
// end.
func (h *transfers) begin(id backend.CopysetID, term uint64, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.dueLocked(id, term, now) {
		return false
	}
	if h.forgets && now.Sub(h.next[id]) > forgetFactor*h.wait[id] {
		h.wait[id] = 0
	}
	h.wait[id] = min(max(transferAgain, 2*h.wait[id]), transferAgainMax)
	h.running[id], h.next[id] = true, now.Add(h.wait[id])
	return true
}

// due says whether begin would allow a transfer.
func (h *transfers) due(id backend.CopysetID, term uint64, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.dueLocked(id, term, now)
}

func (h *transfers) dueLocked(id backend.CopysetID, term uint64, now time.Time) bool {
	return !h.running[id] && h.forced[id] < term && !now.Before(h.next[id])
}

// hurry ends the wait of a copyset whose clients get nothing here, if it has worked since its last transfer.
// Then this is a fault that comes and goes, and another leader helps. If it has not, the wait must grow: a change
// may just need longer than any leader has had.
func (h *transfers) hurry(id backend.CopysetID, applied uint64, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if applied > h.applied[id]+electionEntries && now.Before(h.next[id]) {
		h.next[id] = now
	}
}

// leftAt notes the last applied entry of a copyset that is transferred.
func (h *transfers) leftAt(id backend.CopysetID, applied uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.applied[id] = applied
}

func (h *transfers) end(id backend.CopysetID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.running, id)
}

// start begins a transfer, unless it is too early for that.
func (h *transfers) start(s *Server, o transferOrder) (started bool) {
	id, term := o.id, o.term
	r := s.replicas.get(id)
	if r == nil || !h.begin(id, term, time.Now()) {
		return false
	}
	h.tasks.Go(func() {
		defer h.end(id)
		h.leftAt(id, r.Status().Applied)
		timeout := transferTimeout
		if !o.force {
			timeout = patientTransfer
		}
		ctx, cancel := context.WithTimeout(s.life, timeout)
		defer cancel()
		err := r.TransferLeadership(ctx, o.to)
		if err == nil || s.life.Err() != nil {
			return
		}
		if !o.force {
			s.log.Warn("cannot transfer a leadership yet", "copyset", uint32(id), "to", uint32(o.to), "err", err)
			return
		}
		h.mu.Lock()
		h.forced[id] = term
		h.mu.Unlock()
		voters := r.Status().Voters
		if i := slices.Index(voters, o.to); i > 0 {
			voters[0], voters[i] = voters[i], voters[0]
		}
		s.forceElection(id, term, voters, err)
	})
	return true
}

// forceElection is for a leadership that cannot be transferred, because changes in flight wait for
// a log that hangs, or because raft itself hangs. This server first stops acting as the leader: it
// has no lease and sends no heartbeats. Then it makes one follower after the other campaign, until
// one leads. If all fail, they campaign by themselves after raft's heartbeat timeout.
//
// This is done once in a term, because a raft that hangs does not notice a newer term, and goes on
// saying that it leads.
func (s *Server) forceElection(id backend.CopysetID, term uint64, voters []backend.ServerID, why error) {
	link := s.hosts.link(id)
	if link == nil {
		return
	}
	// This ends the followers' promises, so that they can vote.
	ctx, cancel := context.WithTimeout(s.life, askTimeout)
	link.Release(ctx)
	cancel()
	link.Follow()
	others := slices.DeleteFunc(voters, func(v backend.ServerID) bool { return v == s.ID() })
	for _, to := range others {
		if led, known := s.leaders.route(id); known > term && led != 0 || s.hasNewerLeader(id, term, others) {
			return
		}
		s.log.Warn("cannot transfer a leadership: making a follower campaign", "copyset", uint32(id), "follower", uint32(to), "err", why)
		req := raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
			ProtocolVersion: raft.ProtocolVersionMax,
			ID:              []byte(raftnet.PeerID(s.ID())), Addr: []byte(raftnet.PeerAddress(s.ID())),
		}}
		err := link.TimeoutNow(raftnet.PeerID(to), raftnet.PeerAddress(to), &req, new(raft.TimeoutNowResponse))
		if err != nil {
			s.log.Warn("cannot make a follower campaign", "copyset", uint32(id), "follower", uint32(to), "err", err)
			continue
		}
		timer := time.NewTimer(forceEvery)
		select {
		case <-s.life.Done():
			timer.Stop()
			return
		case <-timer.C:
		}
	}
}

// hasNewerLeader asks the other voters whether they know a leader in a newer term. This server's
// own raft may hang, and not have heard of it.
func (s *Server) hasNewerLeader(id backend.CopysetID, term uint64, others []backend.ServerID) bool {
	ctx, cancel := context.WithTimeout(s.life, askTimeout)
	defer cancel()
	found := make(chan bool, len(others))
	for _, peer := range others {
		go func() { found <- s.peers.knowsNewerLeader(ctx, peer, id, term) }() // ends with ctx
	}
	yes := false
	for range others {
		yes = <-found || yes
	}
	return yes
}
