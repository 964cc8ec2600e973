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
// docs/design/curvebs.md has the reasons.
package curvebs
