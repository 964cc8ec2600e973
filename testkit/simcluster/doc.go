// Package simcluster tests a whole cluster in one process, in the virtual time of testing/synctest. It has only
// tests, and they need the build tag planted. A campaign runs many seeds, each in a process of its own:
//
//	make simulate FOR=10m
//
// The chunkservers, three replicated MDS, and the volumes of two gateways are the product's code. Disks are crashfs,
// and the network is that of package virtual. Only the metadata files of the MDS are real, so they never fill up, hang
// or rot. The clients of a seed use package volume, without package gateway or a front end.
//
// # Clients
//
// Two users each send all kinds of requests to a volume, and compare every byte with a model (user_test.go,
// model_test.go). They also make snapshots and clones, flatten, restore, roll back and remove volumes
// (lifecycle_test.go). The clients of a third volume race for a few blocks, and their history must be linearizable
// (load_test.go), with the reads of a gateway that only follows it.
// The gateways take all of these volumes from each other. In some seeds, the volumes also move between
// two pools (pools_test.go).
//
// # Faults
//
//   - A chunkserver or an MDS is killed, loses power, or has a slow, hung or full disk. It is partitioned, or gets one
//     blocked path, a congested link or a firewall that rejects. Its clock stops, which affects leases and failure
//     detection, but no timer.
//   - One chunkserver loses a file, or a bit rots in a chunk, layer, place, raft snapshot or log segment.
//   - A chunkserver is added, retired or replaced, a copyset is added, and leaders change.
//   - A gateway crashes, or the other one takes a volume over while changes are in flight.
//
// # Phases of a seed
//
//  1. In some seeds, a chunkserver is away or restarts many times, and that must cost little (costs_test.go). In
//     others, it catches up from a replica with a damaged chunk, which may hold up only that chunk (source_test.go).
//     In others again, leaders are behind congested links, or the last write to a log rots (logtail_test.go).
//     One seed in 16 provokes two hazards of the raft library that random faults rarely reach (hazards_test.go).
//  2. Random faults overlap, within the budget at the top of faults_test.go. Goroutines of raft may also be delayed.
//     In some seeds, a chunkserver misses the founding of a copyset instead.
//  3. Only a quorum of each raft group is healed, and the faults of the other machines last. Every request and command
//     must then end within progressBound (liveness_test.go). The minority is healed only if it alone has a good copy
//     of what a crash has torn. No link stays congested, because the MDS moves replicas without regard to congestion.
//  4. All faults end. The cluster must settle without further requests, and serve every volume and snapshot.
//  5. The power is cut, and the replicas of each chunk and layer must have the same bytes (settle_test.go).
//
// The failover between gateways has runs of its own, with their real exports and NVMe front ends (failover_test.go).
// So have the rules of attachments (attach_test.go), and the restore of a backup of the metadata (restore_test.go).
// The model of mirrors has two stores (mirror_test.go).
//
// # Invariants
//
// These are checked all the time:
//
//   - Entries with the same index and term are the same on all replicas, and all replicas apply the same ones.
//   - No replica's term goes back, in memory or on disk, not even after a power cut.
//   - No replica installs the same raft snapshot again and again, and no server with an undamaged disk gives up.
//   - A request fails only if its gateway has crashed or lost the volume, or for lack of space. Each aligned sector of
//     such a change is then as before or as after, and stays so.
//   - No replica is outside the pool of its copyset.
//   - No refusal repeats while nothing changes (refusals_test.go).
//
// # Campaigns
//
// Each seed has its own process, so a panic or a hang costs only that seed. A campaign counts the seeds that reach each
// path marked with planted.MarkRare. From 1,000 seeds on, it fails if fewer than one in 100 reach a path.
//
// A copyset has only two voters for a moment while a silent member is replaced. If damage may have hit one of the two,
// a seed that stalls is excused. It then only compares the replicas of the copysets that settle, and ignores orphaned
// files, whose sweep the stall delays. A campaign fails if it excuses more than one seed plus one in 100.
//
// # A seed that fails
//
// Its log has the faults, the clients' changes, the messages of all servers, and the stacks. The seed does not decide
// the order of goroutines that run at the same virtual time, so it may need several runs to fail again:
//
//	go test -tags planted ./testkit/simcluster -run TestSeed -first SEED -count 20 -failfast -log debug
//
// Virtual time stands still while a goroutine waits for a sync.Mutex. A lock that is held during a wait for the disk
// or the network must therefore be a waits.Mutex. A seed that stands still fails, and prints the stacks.
package simcluster
