// Package guarantees has only tests. They state each promise of the README once, and check it for every front end on
// every backend, with scripted clients that speak the real protocols.
//
//   - promises_test.go is the table. Each rule has a check, which is written against the interface client.
//   - A cell is one rule for one front end on one backend. It passes, or a limit of limits_test.go says why it cannot.
//   - A new front end is an entry of frontEnds, and a new backend one of backends. All rules then apply to it.
//   - page_test.go generates docs/reference/guarantees.md from the table, and compares the README with it.
//
// One cell runs with a pattern such as -run TestGuarantees/outdatedAfterCrash/device/CurveBS.
package guarantees
