// Package keeper has a chunkserver keep a copy of the cluster's metadata, from which `curve-nbd mds
// rebuild` makes a new MDS when all are lost with their disks.
//
// The copy is the metadata file of an MDS, which follows the log of the MDS by some seconds. Every
// change says in which state it was made, so a copy that is damaged or differs is noticed, and
// fetched again. Metadata that are older than the copy never replace it.
package keeper
