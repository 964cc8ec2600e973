// Package registry has the iSCSI targets and NVMe subsystems: their units, the initiators that may log in, and
// their CHAP users. Each target is a record in the metadata of the cluster, so all gateways
// serve the same ones.
//
// A Registry keeps a copy of all targets in memory. Reading it does no IO, and works while the
// metadata cannot be reached. Every Options.Poll it looks for changes of other gateways, and
// calls those who asked for them (OnChange). A change is a compare-and-swap of the record, and
// is in the copy when the call returns.
//
// # Secrets
//
// CHAP needs the secret itself, so it is stored in plain text, and whoever can read the
// metadata can read it. The files of a data directory and of an MDS are readable by their
// owner only. With --tls off, the secret crosses the network unencrypted. No error, log line
// or listing shows a secret.
package registry
