// Package topology is a cluster as its operators see it: its servers, its copysets, who
// leads them, and what is wrong.
//
// Look takes the MDS's word for it. Where no MDS answers it asks the chunkservers that the
// caller knows, and believes the newest term. What the caller knows of processes on its own
// machine beats both: a server that was killed just now is down, whatever was last heard.
//
// A Status is data. Its JSON form is what `curve-nbd cluster status -o json` prints: a
// contract with scripts.
package topology
