// Package lazyimport makes volumes of NBD exports that can be used while they are copied.
//
// Such a volume is a lazy restore with an export in place of the backup. It has backend.FromBackup, and its
// backend.BackupRecord says where the export is, how to recognize it, and how much of it is copied.
//
//	an open volume ─► reader ─┐
//	                          ├─► source (reconnects, checks the fingerprint) ─► connection ─► export
//	the task ───────► filler ─┘
//
// The package sends an export only reads and block status. An export that is away, silent or changed gives
// backend.ErrUnreachable, after which both the volume and the task try again.
package lazyimport
