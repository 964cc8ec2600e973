// Package topology describes a cluster as its operators see it: its servers, its copysets, their leaders, and what is
// wrong.
//
// Look normally relies on the MDS. If no MDS answers, it asks the chunkservers that the caller knows, and believes the
// replica with the newest term. The caller's knowledge of local processes overrides both: a server that was just killed
// is down, whatever it last reported.
//
// A Status is plain data. Its JSON form is what `curve-nbd cluster status -o json` prints, and is a contract with
// scripts.
package topology
