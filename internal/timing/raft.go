package timing

import "time"

// Raft has the times of the members of a raft group.
type Raft struct {
	// Ping is the time between two pings of a peer, and Rest the same without IO. They do not stretch, so that they suit
	// peers of any scale.
	Ping, Rest time.Duration
	// Lease is how long the answer to a ping lets a leader read, and Promise how long the follower then holds back votes.
	Lease, Promise time.Duration
	// Suspect is the silence of a leader after which its followers campaign. Heartbeat is the library's own timeout.
	Suspect, Heartbeat time.Duration
	// Stagger is the least time between two candidates, and StandAgain that between two candidacies of one.
	Stagger, StandAgain time.Duration

	// RoundTrip is the wait for optional information. Ask bounds a question that needs no disk, and Step one that may:
	// a step of a transfer, a handshake, or an election. Transfer bounds a whole transfer that is in no hurry.
	RoundTrip, Ask, Step, Transfer time.Duration

	// Stall is how long a disk may take for a write, and a serving leader for a commit. Standstill is a wait for a commit
	// that load does not explain.
	Stall, Standstill time.Duration
	// Peer is how long a replica may take to answer a question about its data, or to send the next block of a repair.
	Peer time.Duration
	// Unready is how long a new leader may apply nothing, and Stranded how long it may commit nothing.
	Unready, Stranded time.Duration
	// Unserved is how long a client may wait for a leader that is alive.
	Unserved time.Duration
	// LeastTerm is how long a leader serves before it gives way to a claim.
	LeastTerm time.Duration
	// Moves is the time between two moves of a leadership away from one member.
	Moves Backoff
}

// Copyset returns the times of chunkservers.
func (s Scale) Copyset() Raft {
	trip, stall, least := s.RoundTrip(), s.Stall(), Scale(1).RoundTrip()
	return Raft{
		Ping: least * 3 / 5, Rest: 4 * least, Lease: 3 * trip, Promise: trip * 22 / 5, Suspect: 7 * trip, Heartbeat: 10 * trip,
		Stagger: trip * 4 / 5, StandAgain: 3 * trip,
		RoundTrip: trip, Ask: 6 * trip, Step: stall, Transfer: 2 * stall,
		Stall: stall, Standstill: 3 * stall, Peer: 2 * stall, Unready: 2 * stall, Stranded: 5 * stall, Unserved: stall * 3 / 2,
		Moves: Backoff{First: 2 * stall, Last: 60 * stall},
	}
}

// MDS returns the times of the MDS. IO does not wait for their failover, so they ping less often. Their leadership moves
// at a steady pace, so that gateways which reach different members each get their turn.
func (s Scale) MDS() Raft {
	t, trip := s.Copyset(), s.RoundTrip()
	t.Ping, t.Rest, t.Lease, t.Promise, t.Suspect, t.Heartbeat = 2*Scale(1).RoundTrip(), 0, 5*trip, 6*trip, 8*trip, 20*trip
	t.LeastTerm, t.Moves = t.Transfer, Backoff{First: t.Step, Last: t.Step}
	return t
}
