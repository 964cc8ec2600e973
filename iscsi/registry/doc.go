// Package registry has the iSCSI targets and NVMe subsystems: their units, the initiators that may log in, and their
// CHAP users. Each target is one record in the metadata, which the MDS stores without interpreting it, so all gateways
// serve the same targets.
//
// A Registry keeps a copy of all targets in memory. Reading it does no IO, and works while the metadata are unreachable.
// Every Options.Poll it reads the changes of other gateways, and calls the functions that were registered with OnChange.
// A change is a compare-and-swap of the record, and is normally in the copy when the call returns.
//
// # Secrets
//
// CHAP needs the secret itself, so a record holds the secret and not a hash of it. On disk and in backups, the metadata
// seal secrets with the store key (package storekey); see Credential.Missing for a key that is lost. The files of a data
// directory and of an MDS are readable only by their owner. With --tls off, secrets cross the network unencrypted. In
// the program they have the type iscsi.Secret, so no error, log line or listing shows them.
package registry
