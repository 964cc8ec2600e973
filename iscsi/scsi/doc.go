// Package scsi is the command set of a block device, for one logical unit. It implements SAM-5, SPC-4 and SBC-3 as far
// as initiators use them. It knows nothing of networks: a transport such as iSCSI brings the commands.
//
// A command is planned before it is executed, so that the transport can refuse it, or get memory, before the payload is
// sent:
//
//  1. Plan decodes the CDB, checks it against the state of the unit (unit attentions, reservations, access state,
//     limits), and says how many bytes go which way.
//  2. The transport receives the payload, or gets memory for the answer.
//  3. Execute does the work. If it has to wait, it returns and calls the command's Done later. Commands of several
//     steps continue on the unit's worker. Only rare ones get a goroutine of their own: those that wait for the
//     metadata (GET LBA STATUS, PERSISTENT RESERVE), SANITIZE, and an eject.
//
// # Duties of the transport
//
//   - It does not touch a command and its slices between Execute and completion.
//   - Every slice but the last is a multiple of the block size.
//   - It computes residuals from InLen or Transfer and what the initiator expected.
//   - It sends no answer for a command that is Unanswered.
//   - It calls Unreported when it drops the answer of a complete command, LUNsReported when another unit has answered
//     REPORT LUNS, and Refresh when another gateway may have changed the reservations.
//
// # Medium
//
// A unit either has a Medium, which is the volume, or is in standby (Activate, Deactivate). The unit and each command on
// the medium hold a reference to it, and the medium may be closed when none is left. NewAbsent returns the unit for LUNs
// that do not exist.
//
// # Reservations
//
// A write is checked against the reservations in Plan, and again in Execute when its data is complete. Only PREEMPT AND
// ABORT ends a write that is already executing. With a durable ReservationStore, registrations always survive a restart,
// as if APTPL were set, so unused ones must be cleared explicitly.
//
// # Limits of the command set
//
//   - COMPARE AND WRITE, ORWRITE and WRITE AND VERIFY are atomic against every other command of the same Unit
//     (rangelock.go), but not against other front ends on the volume, such as NBD. A command that the transport executes
//     in pieces (Cut) is atomic only piece by piece. COMPARE AND WRITE is never that large.
//   - A WRITE with too little data writes the blocks that arrive, and the residual count reports the rest. Other
//     mismatches of lengths are refused (execute.go).
//   - SANITIZE supports BLOCK ERASE and OVERWRITE, which run in the background (sanitize.go). After a crash, a stored
//     marker makes the unit report SANITIZE COMMAND FAILED, and the initiator must repeat the command. There is no key,
//     and thus no CRYPTOGRAPHIC ERASE.
//   - EXTENDED COPY (LID1) copies blocks within one target, and preserves holes (copy.go). The whole list is checked
//     first. The copy counts as the initiator's command at both units, so a reset of either ends it. The third-party
//     copy VPD page is missing.
//   - An ejected medium is remembered only in memory, so a reopened unit has its medium again (removable.go).
//   - WRITE ATOMIC is not supported, because the chunk store writes in place. Neither are anchored blocks and ACA.
package scsi
