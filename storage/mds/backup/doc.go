// Package backup writes backups of a cluster's metadata to files, and makes the directory of a new MDS from one.
//
// A backup is the metadata file of one MDS, with a description before it and a checksum after it. It gets its file name
// only when it is complete and durable.
//
// Restored metadata do not know what the cluster did after the backup. So they skip all ids that may have been issued,
// make the next open of each volume fence the earlier ones, and purge nothing until an operator accepts the loss: see
// store.Restored.
package backup
