// Package backup keeps copies of the metadata of a cluster in files, and makes a new MDS from one.
//
// A backup is a metadata file as one MDS had it, with a head that says of what, and a checksum at
// the end. It gets its name when it is complete and durable.
//
// What a cluster did after its last backup, the metadata that are restored from it do not know. So
// they give out no id that may have been given out before, have the next open of each volume fence
// the earlier ones, and purge nothing before somebody accepts the loss: see store.Restored.
package backup
