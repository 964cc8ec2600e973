// Package access says which volumes the NBD clients with a certificate may use.
//
// # Contract
//
//   - Nobody may use anything until somebody allows it.
//   - A rule for a volume is for that very volume and its snapshots. It stays with the volume through a rename, the
//     recycle bin and a rollback, and never counts for another volume that gets the name.
//   - A rule for a directory is for all that is in it.
//   - To create a volume is a right of its own, for one name and one time.
//   - All gateways of a cluster have the same rules, and know of a change within seconds. If the
//     metadata cannot be read, the rules stay as they were.
package access
