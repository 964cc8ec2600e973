// Package playground runs a cluster on this machine: an MDS and some chunkservers, each a
// process of the real program, on 127.0.0.1.
//
// The processes go on when their starter ends. All that is known of a cluster lies in its
// directory, so a Cluster has nothing to close, and any number of programs can use one
// directory: what changes the cluster locks it, what looks at it or stops servers does not.
//
//	cluster := &playground.Cluster{Dir: dir, Program: "bin/curve-nbd"}
//	status, err := cluster.Up(ctx, playground.Options{})     // ready: every copyset has a leader
//	err = cluster.Stop(ctx, syscall.SIGKILL, "cs1")          // as a crash would
//	err = cluster.Start(ctx, "cs1")
//	err = cluster.Purge(ctx, syscall.SIGKILL)                // stopped and removed
//
// Servers are called mds1, cs1, cs2 and so on; a chunkserver's number is its ServerID. They
// keep their addresses for good. Every method waits for the effect that it is named after,
// for as long as its context allows.
package playground
