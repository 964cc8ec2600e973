// Package mds is the metadata server (MDS): the names, segments and leases of volumes, the
// recycle bin, and the records of front ends. Package store holds the data, package cluster
// decides about chunkservers and copysets.
//
// An MDS implements backend.Meta and backend.Topology. It serves a cluster through a Server,
// or one machine from within the gateway's process (package embedded).
//
// # Transactions
//
// A method checks and changes what is stored in one short transaction, and the change is
// durable when it returns. Only PurgeDone takes several, so that none grows with the volume.
//
// # Leases
//
// Each open of a volume gets a new epoch, which fences the earlier ones. With a LeaseTTL, an
// open excludes others only while it is renewed. Renewals are kept in memory: after a start,
// every open counts as renewed for one LeaseTTL.
//
// # Repeated requests
//
// A client repeats a call if the answer was lost. A call that must not happen twice has a
// request id (WithRequest). Its outcome is stored with the change, so that a repetition gets
// the same answer, even after a crash.
package mds
