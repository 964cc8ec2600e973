// Package chunkserver is one chunkserver: a disk with its chunk store and its raft
// log, the replicas of many copysets on them, and the services that clients and
// other chunkservers talk to.
//
// # Data directory
//
//	identity.N   the server's UUID, its key, and the id that the MDS gave it; identity-copy.N is the same
//	life.N       its last starts, so that the MDS knows a directory that went back in time;
//	             life-copy.N is the same
//	servers.N    address book of the cluster, so that a restart needs no MDS
//	metadata.N   the newest known position of the cluster's metadata, so that an MDS notices an old copy
//	metadata.db  a copy of those metadata, for the loss of all MDS (package keeper)
//	lock         held while a process uses the directory
//	probe        what the watchdog writes
//	log/         the raft log of all copysets (package raftlog)
//	chunks/      the chunks of all copysets (package chunkstore), and in chunks/places the
//	             data of large writes, which the log needs too (package places)
//	copysets/ID/ replica.N says that there is a replica, outdated that it must not be used,
//	             removed-TERM-INDEX where an earlier one left the group; the rest is package copyset's
//
// Names ending in .N are records (record.go), replaced as a whole.
//
// # Life
//
// Open opens the directory and the listeners, Start serves. A new chunkserver first gets its id from the MDS; later it
// starts without the MDS, with the address book that it has stored. It reports to the MDS once a second and whenever a
// leadership changes, and carries out the instructions in the answers (instructions.go). Drain transfers all
// leaderships and closes; Close only closes.
//
// # Parts
//
// A Server consists of parts that each own their fields, lock and goroutines. All build on core, and each names the
// others that it uses (newServer):
//
//	registrar       registers this start with the MDS                  register.go, life.go
//	reporter        heartbeats and status                              heartbeat.go, status.go
//	executor        carries out the instructions of the MDS            instructions.go
//	replicaManager  opens, creates and removes replicas                manager.go, removal.go, pasts.go
//	spaceGuard      refuses changes while disks are full               full.go, majority.go
//	watchdog        notices a hung or slow disk                        watchdog.go, comparison.go
//	steering        reports server health to leaders                   steering.go, drain.go
//	snapshotter     takes raft snapshots                               snapshots.go
//	scrubber        schedules scrubs                                   scrub.go
//	clusterVersion  says which features may be used                    version.go
//
// # Block IO
//
// Each client has a stream of frames (package pb) with two goroutines. One receives operations
// and hands them to the replicas, which never block; it answers a read itself if the data is in
// memory. The other sends all other replies, and updates about leaders. maxServerOps and maxServerBytes
// bound the operations of all clients; more are refused with backend.ErrOverload. The server
// stops reading from a client that does not read its replies, which delays nobody else.
//
// # Disk failures
//
//   - The log or the disk hangs, or writes fail: the server transfers its leaderships, and leads
//     again when the disk has been healthy for a while (watchdog.go, steering.go).
//   - The raft log or a replica has failed permanently: Options.Fatal is called, and the process should end.
//   - The disk is nearly full: changes fail with backend.ErrNoSpace until there is space (full.go). They also fail if
//     no majority of their copyset has space (majority.go).
//   - The log grows: copysets take raft snapshots (snapshots.go).
//   - A replica is damaged, or older than what it had acknowledged (life.go): it neither votes nor
//     serves. The MDS has it rebuilt from the others.
//
// The server reports all of it to the MDS, as Trouble.
package chunkserver
