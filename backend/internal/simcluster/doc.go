// Package simcluster tests a whole cluster in one process, in the virtual time of testing/synctest. It has only
// tests, and they need the build tag planted:
//
//	go test -tags planted ./backend/internal/simcluster -run TestClusterSurvivesFaults -seeds 10000
//
// The chunkservers, the MDS with its scheduler, and the volumes with their router are the product's code. Disks
// are crashfs, and the network is simnet. The MDS is a single one with its metadata in memory, and is never
// killed.
//
// A seed chooses the size and settings of the cluster, the load, and the faults: kills, power cuts of one
// machine or of all, partitions, broken connections, slow disks, raft snapshots, leadership transfers, changes
// of the members, and crashes of gateways. Goroutines of raft are also delayed at random. The seed does not
// decide the order of goroutines that run at the same virtual time, so a failing seed may need several runs
// (-first SEED -seeds 1 -count N) to fail again. A failure prints the faults and the logs of all servers.
//
// During a run, these invariants are checked:
//
//   - Entries with the same index and term are the same on all replicas, and all replicas apply the same ones.
//   - No replica's term goes back, in memory or on disk, not even after a power cut.
//   - No replica installs the same raft snapshot again and again, and no replica or server fails.
//   - No request of a client fails.
//
// When the faults have ended, the cluster must settle without further writes. Then the history of the clients
// must be linearizable, and the replicas of each chunk must have the same bytes.
//
// Virtual time stands still while a goroutine waits for a sync.Mutex. A lock that is held during a wait for the
// disk or the network must therefore be a latch.Mutex. A run that stands still prints the stacks.
package simcluster
