// Package audit checks whether storage loses or corrupts data, and measures how long it stalls.
// Tests, benchmarks and users share it. It works with any storage.
//
//   - Meter measures stalls, in all and after each event.
//   - Log knows which content each block may have. Every block carries a Stamp.
//   - Workload is a load with a Meter and a Log that checks everything it reads. VerifyAll and
//     RecoverAll read all blocks once more.
//   - History checks whether the reads and writes of several clients are linearizable, also across a
//     change of owner. Registers is a load for it.
//   - Compare checks whether the replicas of a copyset are equal.
//
// # What a Log checks
//
// A Log records each change before it is submitted, and again when it is acknowledged. A read of a
// block must return the newest change that was acknowledged before the read began, or a change that
// is not older than that one. A change without an answer may have happened or not; once a read has
// returned it, it has.
//
// If a block's changes are made one after the other, their versions say which is older. If they are
// in flight together (LogOptions.Shared), a change is older if it was acknowledged before the other
// was submitted. A Log cannot tell several zeroings of a block apart.
//
// If a connection breaks and the server goes on, it may apply a change after a newer one. Use a Log
// in such a test only if the storage must prevent that.
//
// # Contract
//
//   - Meter.Submit and Complete take no lock and allocate nothing.
//   - Memory grows only with the blocks in use, the changes of unknown outcome, and the operations
//     of a History.
//   - All errors and mismatches are counted. The first hundred of each are kept.
//   - No goroutine is left when Run returns.
package audit
