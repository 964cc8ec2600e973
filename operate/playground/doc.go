// Package playground runs a cluster on this machine: an MDS and some chunkservers, each a process of the real program,
// on 127.0.0.1.
//
// `cluster up`, the process tests and the benchmarks share it. With real processes, SIGKILL is a real crash, and no
// server shares a heap with the client that is being measured.
//
// The processes outlive the program that started them. All state is in the cluster's directory, so a Cluster has
// nothing to close, and any number of programs can use one directory. Changes lock the directory; reading it and
// stopping servers do not.
//
//	cluster := &playground.Cluster{Dir: dir, Program: "bin/curve-nbd"}
//	status, err := cluster.Up(ctx, playground.Options{})     // ready: every copyset has a leader
//	err = cluster.Stop(ctx, syscall.SIGKILL, "cs1")          // as a crash would
//	err = cluster.Start(ctx, "cs1")
//	err = cluster.Purge(ctx, syscall.SIGKILL)                // stopped and removed
//
// Servers are called mds1, cs1, cs2 and so on; a chunkserver's number is its ServerID. Their addresses never change.
// Every method waits for the effect that it is named after, for as long as its context allows.
package playground
