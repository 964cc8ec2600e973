// Package curvebs is a backend for an existing CurveBS cluster. It is a client like Curve's own, so nothing
// is installed on the servers.
//
// Connect returns a Cluster, whose Meta and Chunks are for package volume or gateway. Meta asks the MDS
// (mds.go) for names, leases and segments. Chunks is a backend.Replicas, so package volume finds the leaders
// and retries.
//
// # Differences from the contract of package backend
//
//   - Names, sizes and geometry follow the cluster's rules. By default a volume has at least 10 GiB, in
//     whole GiB, and blocks of 4096 bytes.
//   - There is no trim, and a write must cover whole blocks: see backend.Lacks.
//   - Some releases do not clear new chunks, or lack calls. Connect finds out which (release.go).
//   - Writes wait while the MDS does not renew their lease (writelease.go).
//   - A volume has one snapshot that can be read: see backend.Bookmarks. Other snapshots, and clones, are those of
//     Curve's snapshot server: see backend.SnapshotServer.
//   - The MDS has a list of clients instead of leases (lease.go). OpenMove and OpenBackground act as
//     OpenExclusive.
//   - Chunkservers do not recognise a write that is sent twice, so a fence keeps a late copy out (fence.go).
//   - Reads are not fenced. A reader that has lost the volume reads the new owner's data.
//   - Curve's own client takes no lease. An open locks it out of writing (lockout.go), but not of allocating segments.
//   - Records have no place in the cluster. They are kept where Options.Records says.
//
// # Terms
//
//   - Curve's client is the client library of CurveBS, as opposed to this package.
//   - The client list of a volume is the MDS's list of the clients that have it open (clients.go).
//   - The sn is a volume's sequence number, which each snapshot raises. A chunk has the sn of its last write.
//   - A pin is a snapshot that a gateway makes at the MDS (pins.go). A bookmark is what is kept of a deleted pin to
//     find later changes (marks.go).
//   - The notes of a volume are the record in which gateways store what CurveBS cannot (notes.go).
//   - A sharer is a gateway that writes without epochs, together with others (shared.go).
//
// # Tests
//
// The tests run in virtual time against testkit/curvetest, which is checked against recordings of real servers. The
// conformance suites of testkit do not run here, because they choose chunk ids, geometries and sizes that CurveBS does
// not allow.
//
// With CURVEBS_MDS=HOST:PORT,... the tests that inject no faults use a real cluster, and leave volumes there. Its root
// must have the password root_password, and its MDS must have led for a minute. CURVEBS_SNAPSHOT_SERVER=HOST:PORT adds
// the tests of snapshots.
//
// docs/design/curvebs.md explains the design.
package curvebs
