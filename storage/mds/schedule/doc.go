// Package schedule decides where the replicas and the leaderships of a cluster go. Plan is a pure function from a View,
// which is all that is known at one moment, to steps. It has no state, clock or store.
//
// # Needs
//
// A step serves the first of these needs that a copyset has. The needs of different copysets do not wait for one
// another: while a server is full, a lost replica elsewhere is rebuilt.
//
//	repair  a replica is lost; copysets with the fewest good ones come first
//	count   an operator has changed the replica count of the pool
//	relief  a server is nearly full
//	apart   two replicas share a machine, or else a zone
//	retire  a server is to be emptied
//	space   a server is fuller than another would be with one more replica
//	lead    a server leads more operations than another would with one more leadership
//
// # Invariants
//
//   - No replica leaves its pool.
//   - A copyset changes one peer at a time, and only while its members are its peers. The new replica is added before
//     the old one is removed, so only a lower replica count leaves fewer good replicas.
//   - Only the replacement of a lost or retiring server can leave a copyset on fewer machines, and only if no other
//     machine can take the replica. Apart from that, a step loses a zone only to gain a machine.
//   - No replica goes to a server that would be above NoReplicas once its running copies have finished.
//   - A move for space leaves the receiver hardly fuller than the sender. So the sum of the squares of the servers'
//     fullness falls with each move, and balancing ends without oscillating. An exchange of two small replicas leaves
//     that sum unchanged, and lowers the same sum for the data alone.
//   - A server sends and receives only a few copies at a time, including those that are running already.
//   - If a third of all servers, or of a pool, fall silent at once, their disks are probably not the cause. Nothing is
//     rebuilt until they return, or an operator confirms the loss.
package schedule
