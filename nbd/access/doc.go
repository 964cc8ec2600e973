// Package access says which volumes the NBD clients with a certificate may use.
//
// # Contract
//
//   - No client may use anything without a rule.
//   - A rule for a volume applies to that volume and its snapshots. It follows the volume through a rename, the recycle
//     bin and a rollback, and never applies to another volume that gets the name.
//   - A rule for a directory applies to everything in it.
//   - Creating a volume is a separate right, for one name and one use.
//   - All gateways of a cluster have the same rules, and see a change within seconds. If the metadata cannot be read,
//     the last known rules apply.
package access
