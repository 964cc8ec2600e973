// Package schedule decides where the replicas and the leaderships of a cluster go. Plan is a function from
// a View, which is all that is known at one moment, to steps. It has no state, clock or store.
//
// # Needs
//
// A step serves the first of these needs that a copyset has. Needs do not wait for one another: while a
// server is full, a lost replica elsewhere is made again.
//
//	repair  a replica is lost; copysets with the fewest good ones come first
//	count   an operator has changed the replica count of the pool
//	relief  a server is nearly full
//	apart   two replicas share a machine, or else a zone
//	retire  a server shall be emptied
//	space   a server is fuller than another would be with one more replica
//	lead    a server leads more operations than another would with one more leadership
//
// # What always holds
//
//   - No replica leaves its pool.
//   - A copyset changes one peer at a time, and only while its members are its peers. The new one is taken
//     in before the old one goes: only a lower replica count leaves fewer good replicas.
//   - Only the replacement of a lost or retiring server can leave a copyset on fewer machines, and only if no other
//     machine can take the replica. Apart from that, a step gives up a zone only to gain a machine.
//   - Nothing goes to a server that would be above NoReplicas with all that is on its way.
//   - A move for space leaves the server that gets the replica hardly fuller than the one that gives it. So the sum of
//     the squares of how full servers are falls with each move: moves end, and nothing goes back and forth. An exchange
//     of two small replicas leaves that sum as it is, and lowers the same sum for the data alone.
//   - A server sends and receives few copies at a time, and those that are under way count.
//   - If a third of all servers or of a pool fall silent at once, the cause is probably not in their disks: nothing is
//     made again before they return, or an operator says so.
package schedule
