// Package raftnet carries the raft messages of all copysets between chunkservers, notices at once
// when a chunkserver dies, and lets leaders confirm that they still lead. A Net has the links of
// one chunkserver. A Group is the raft.Transport of one copyset on it.
//
// # Links
//
// Each chunkserver dials every other one twice. The control link carries pings, votes, pre-votes, TimeoutNow and their
// answers: small messages that never wait for bulk data, for a disk, or for raft's main goroutine. The data link
// carries AppendEntries and raft snapshots of all copysets. All messages that wait for a link leave in one writev. A
// large raft snapshot gets a link of its own (snapshot.go). A connection begins with a hello in each direction. It has
// the cluster, the sender, the receiver, and the sender's incarnation: a random number that each start of a process
// draws. While a process is alive, a second one with its id is refused, so that a chunkserver on a copied directory
// cannot disturb the original. The formats are in wire.go, wire_append.go and wire_control.go.
//
// A request is answered with an error if its copyset is not here, or if raft does not take its
// messages. If it were dropped, the sender would wait for its timeout.
//
// # Pings
//
// Every Options.Ping, a chunkserver sends each peer one ping, which lists the groups that it leads. The peer answers
// from what it has recorded about its raft: which leader raft has accepted, and in which term. So a busy raft or disk
// does not delay the answer. Only a leader that raft has not accepted yet has to wait for raft. Raft itself hears from
// its leader every 100 ms. The leader's raft sends heartbeats too; they are answered here, from what votes and pings
// have shown (answerHeartbeat). Without IO, pings are fewer (rest.go), and the leader's raft pauses (pause.go).
//
// # Confirmations
//
// Claim: if AfterConfirmation succeeds, no leader of a later term had been elected when it was called. So this leader
// has every write that was acknowledged by then. No clock is involved.
//
// A follower answers a ping of the leader of term T with "promised" only if its raft has no unanswered RequestVote, and has
// seen no term above T. The leader counts itself under the same conditions. So a quorum had not voted in a later term when
// it answered, which was after the call. Every election needs the vote of one of these.
//
// A client can also ask the leader and one follower itself, both after its read has begun. That saves the leader's
// round trip to the follower. Group.Accepts checks the same conditions on each of the two.
//
// # Leases
//
// With a lease, a leader that is cut off stops serving even the reads that need no confirmation. Leaders of release
// 0.5.0 rely on it for all reads.
//
// Claim: while a leader's LeaseUntil is in the future, no other replica of the group has been
// elected. The proof does not rely on raft's timeouts, nor on raft's rule not to vote while there
// is a leader, which TimeoutNow overrides. It needs three things: the leader of a term has the votes
// of a majority, all votes travel through this package, and clocks run at nearly the same rate.
//
// Promise. A follower that answers a ping of the leader L of term T with "promised" holds back all
// its votes for Options.Promise from then on:
//   - its raft does not get a RequestVote for the group (votesHeldUntilLocked);
//   - when its own raft asks others for votes, having voted for itself, these requests are not
//     sent.
//
// A follower does not promise while its raft has an unanswered RequestVote, because raft may be
// voting. It does not promise either once its raft is known to have seen a term above T, from an
// answer or because raft has asked for votes itself. (Its raft may have voted for itself without
// this package knowing yet. Then the requests for votes come after the promise, and wait for it.)
// The leader is a voter too: it holds back votes until the latest end of a lease that it has
// reported.
//
// Lease. L counts a promise for Options.Lease from when it SENT the ping. The follower counts it
// for Options.Promise, which is longer, from when the ping arrived, which is later. So the promise
// outlasts the lease unless the rates of the two clocks differ by 46 %, which is 220/150. The
// lease ends when fewer than a majority of the voters, L among them, cover it.
//
// Now let N be elected in a later term. Its votes come from a majority. This majority has a voter
// V in common with the majority behind L's lease.
//   - V = L: L lets no vote through before its lease has ended, and has no lease while its raft
//     has an unanswered RequestVote.
//   - V = N: N sent its requests for votes after its promise to L had run out, and had no vote but
//     its own before that. (Its own vote is enough only if N is the single voter left and L was
//     just removed. In that case raft's heartbeat timeout, which is above Suspect, keeps N from
//     standing before its promise has run out.)
//   - V is another one: its raft got N's request either after V's promise had run out, or before V
//     promised. In the second case V promised only after raft had answered. If raft had voted for
//     N, its term was above T, and V refused L.
//
// So N was elected after L's lease had ended, and its first write comes later still. A lease of N
// rests on answers to pings sent after its election, so it cannot overlap L's.
//
// Two things end a promise early:
//   - Release. The leader ends its lease first, then sends pings that say "released". A reader
//     notices, because it asks LeaseUntil again when it has read. A release does not end a promise
//     that a later ping got: pings are numbered for the life of a process, a follower ignores a
//     ping older than one that it has seen, on whatever link, and the leader does not count
//     answers to pings that it sent before Lead was called again. TimeoutNow releases the lease
//     before it asks another replica to take over. If a TimeoutNow is delayed until the leader has
//     a lease again, it only makes its receiver ask for votes, and these wait at every voter that
//     has promised.
//   - Death. A dead process serves no reads. Peers count a process as dead when it comes back with
//     another incarnation, or when every link from and to it has broken and its address refuses
//     connections. Net.Close ends the leases before it closes the listener. A live process behind a firewall that
//     resets its links and refuses new ones keeps its lease until it notices a broken link.
//
// Silence ends no promise. A promise to a silent leader runs out before any follower suspects the leader, because
// Suspect is longer than Promise. (A peer that was silent and came back within the last minute is suspected later
// still: see suspect.go.) This package starts an election by giving the local raft a TimeoutNow, so all that is said of
// votes holds for these elections too.
//
// Restarts. A replica that restarts has forgotten its promises. So every new Group holds back all
// votes for Options.Promise. A leader that restarts has forgotten its lease too.
//
// Time scales. A follower names the scale of its promise in the answer, and the leader counts the
// promise for a lease of the lower of their two scales. A server that restarts with a lower scale
// must first wait out a promise of the former one: see timing.Scale.Outwait.
//
// Stopped processes. A lease is computed from sending times on the monotonic clock. A process that
// was stopped and runs again finds its lease expired before it reads from a socket. This needs a
// clock that runs while the machine does not: if a machine is suspended together with its clock, a
// lease lasts too long.
//
// Membership. The leader's majority is that of the newest configuration given to Configure. Each
// voter votes by the newest configuration in its log. Raft changes one voter at a time, and
// majorities of neighbouring configurations intersect. So a change may be proposed only after
// Configure was called with the one before. A replica that is wiped forgets its promises, as one
// that restarts does, and gets a new Group.
//
// # Campaigns
//
// When the leader of a group is dead or silent, the voters stand for election one after the other.
// The sequence differs from group to group. A voter stands only if a majority is in reach, and if
// it has not heard of another candidate, is not voting for one, and has not just done so. This
// repeats until there is a leader. A candidate that loses an election without learning of a winner
// begins a campaign too, as after a failed leadership transfer.
//
// The voters stand 40 ms apart. On a slow disk, as the Gate reports it, the gap is as long as a vote takes. Otherwise
// all vote for themselves before they hear of each other. The distance doubles with each election that nobody wins, and
// is remembered for some seconds. Silence counts only while this process itself runs.
//
// Raft's own timeouts begin a campaign where there was no leader to lose. A raft that stands
// because of them ignores TimeoutNow, so its pre-votes wait for its turn. Raft's timeout would
// also end an election before the votes of slow disks arrive, so OnElectionTimeout makes it longer.
//
// # Durability
//
// With a Gate, raft's log returns from StoreLogs before the entries are durable. So positive
// answers to AppendEntries and InstallSnapshot wait until the Gate says that everything appended is
// durable. The leader tells followers no commit index above what is durable on its own disk: they
// would apply entries that the leader may lose in a crash.
package raftnet
