// Package copyset is one replica of a copyset, which is a raft group of chunkservers with the
// same chunks. It replicates changes, applies them to the chunk store, serves reads while it
// leads, brings replicas up to date, and repairs damaged chunks. Raft is hashicorp/raft.
// Package raftlog stores its log; package raftnet has its links and the leaders' leases.
//
// # Parts
//
// Package state decides what each entry does. A Replica consists of parts that each own their fields, lock and
// goroutine. All build on core, and each names the others that it uses (newReplica):
//
//	raftStorage   the log, raft snapshots and the commit index     storage.go, history.go, committed.go
//	proposer      batches changes into entries                     propose.go
//	membership    the raft configuration, leadership transfers     member.go
//	writer        admits the leader's changes                      write.go
//	reader        serves the leader's reads                        read.go, layerread.go
//	fsm           applies entries to the chunk store               fsm.go, wave.go
//	installer     catches up from a raft snapshot                  catchup.go, resync.go, pull.go
//	repairer      replaces damaged blocks                          repair.go, lost.go, reach.go
//	verifier      compares unverified blocks after a crash         confirm.go
//	scrubber      verifies and compares all chunks                 scrub.go, digest.go
//	merger        merges the layers of removed snapshots           merge.go
//	reclaimer     frees space ahead of a log that is stuck         nospace.go
//	replay        knows what the entries of a restart will delete  ages.go
//
// # Changes
//
// Submit copies a change into the next raft entry (propose.go). The leader proposes an entry as soon as few enough are
// in flight, so no timer delays a change, and entries grow with the load. The state machine (fsm.go) finds the proposal
// of each entry by a number in it, and answers its operations. When the leadership ends, the operations still in flight
// fail with ErrOutcomeUnknown, because their entries may yet be applied. A client sends such a change again, and its
// session keeps it from being applied twice.
//
// # Fence and sessions
//
// The state machine keeps the newest epoch of each volume. For each session of that
// epoch it keeps the numbers of the changes that were applied. It decides in log
// order, so all replicas decide alike:
//
//   - It refuses a change of an older epoch. That is the fence.
//   - It answers a change whose number was applied, but does not apply it again.
//
// The first operation of a new epoch raises the volume's epoch before it is served: a change does so with its own
// entry, and for a read or a flush the leader first commits a fence command. The chunk store below gets a constant
// epoch, so its own fence refuses nothing.
//
// Before the chunks of a volume are deleted, a fence command raises it to an epoch that no open
// ever gets. One bit remains of a deleted volume.
//
// # Durability
//
// The log may report entries as stored before they are durable. What depends on them waits for
// the disk instead: the links hold back acknowledgements and the commit index (raftnet), and a
// replica applies and answers an entry only when its own copy is durable. Changes to chunk files
// may still be in the page cache. If a crash loses them, the log has them.
//
// The outcome of a change never depends on the disk of one replica. If the disk is full, the replica waits, and
// meanwhile deletes the chunks that the leader has deleted since (nospace.go). If a block is damaged, it fetches the
// block from a peer. If the disk fails, the replica stops (Options.Failed): it applies and acknowledges nothing until
// it is opened again, but its log still counts for the majority.
//
// # Reads
//
// The leader reads from its own chunks while it has a lease. Unless the read has backend.FlagTrusted, a quorum must
// also confirm that it still leads (read.go). A new leader begins to serve when a barrier command of its own term is
// applied. A follower serves a read that names a position of the log which it has reached (followerread.go).
//
// # Raft snapshots
//
// A raft snapshot at entry S consists of the synced chunk files and a small file: the volumes,
// the list of chunks, and the configuration, all as of S (snapshot.go). Each byte of the chunk
// files is as of S or of a later entry; they are "fuzzy". A restart loads the small file and
// replays the log from S on. The result is what the log says, because
//
//   - the volumes and sessions of S decide on every entry as they did before;
//   - a change sets bytes to values that do not depend on the old ones, so after the replay each
//     byte has the value of the last entry that changed it;
//   - each change computes the checksum of the whole block, so it matches even where the bytes
//     of a block are from different entries;
//   - a chunk that the log creates (it is not in the list) is emptied first, so that nothing of an older file shows
//     through.
//
// Let F be the newest entry that any byte may be from. Once F is applied, the chunks are exactly
// what the log says. F is committed, so only a replica whose log reaches F can be elected. It
// serves after a barrier of its own term, which is beyond F. So no client sees fuzzy data.
//
// # Catching up
//
// When a follower lacks entries that the leader's log no longer has, the leader sends it the small file of its raft
// snapshot at S (InstallSnapshot). The follower applies what its own log has, and asks a peer's journal which blocks
// have changed since (changes.go). Its other blocks are already as of S. It pulls the changed ones from the leader, or
// from any other replica that has applied S (pull.go). If no peer knows the changes, it compares fingerprints of all
// blocks instead (chunkstore.Fingerprint). The source goes on applying entries meanwhile, so the pulled blocks are
// fuzzy too: they are as of S or later, up to the source's last entry F. The argument above holds for them. Chunks that
// are not in the list are deleted. A block that no peer can send is marked as lost, and repaired later.
//
// The leader may truncate its log meanwhile, and then sends a newer small file. In each such round, the follower pulls
// the blocks that have changed since it last asked, without pacing (resync.go). The rounds get shorter until the log
// outlasts one. If they do not, the leader slows its writes down (converge.go).
//
// The small file counts only when all blocks are there and synced. A replica that stops before
// that comes back with its older raft snapshot, its log up to some entry L, and some chunks that
// are newer than L. It may vote, because it claims no entry that it does not have. It cannot lead
// before its log has reached F. The leader sends it the raft snapshot again, or the entries after
// L. Replaying those repairs every byte that differs, because one of them changed it. Until then
// Status says that the replica is catching up.
//
// # Repair
//
// A replica fetches a block that does not match its checksum from a peer that has applied at least as much (repair.go).
// It applies no entries during the copy, so that the block is not older than what is applied. The peer may be ahead. So
// reads of the chunk wait until this replica has applied as much as the peer had: they must not see a new value and
// then the old one. A chunk file that is damaged as a whole is fetched as a whole. A mark in the directory
// (repairmark.go) stays until the file is complete, so that a crash does not leave what looks like an empty chunk.
//
// A block of which no replica has a good copy is overwritten with chunkstore.LostBlock, so that a crash cannot turn it
// into valid data. Reads and partial writes of it fail, and a write of the whole block heals it (lost.go). After a
// crash, blocks with a wrong checksum may be torn rather than damaged (confirm.go). A wrong block with a matching
// checksum is found only by comparing the replicas (scrub.go).
//
// # Snapshots of volumes
//
// Step makes and removes them. After a snapshot, changes of a chunk go to a layer, which is a
// chunk of its own. All that is said above holds for layers, because no entry takes anything
// from a file. A read with the id of a snapshot needs no epoch, and fails once the snapshot is removed.
//
// # Goroutines
//
// Raft applies entries on one goroutine. A Replica has further goroutines: those of its raft node, one for each part
// with a run method, and short-lived ones for layers. Close ends all and waits for them. There are limits for pending
// operations and their bytes, pending reads, entries in flight, and operations that are applied at once.
package copyset
