// Package keeper keeps a copy of the cluster's metadata on a chunkserver. If all MDS are lost with their disks,
// `curve-nbd mds rebuild` makes a new one from it.
//
// The copy is an ordinary metadata file, which applies the log of the MDS with a delay of some seconds. Every change
// carries the hash of the state that it applies to, so a damaged or differing copy is noticed and fetched again. Older
// metadata, or those of another cluster, never replace the copy. The copy from before a restore is kept until the
// restore is accepted.
package keeper
