// Package crashfs is a file system in memory that simulates crashes and power cuts. It implements
// disk.FS for tests. The real system calls, including Linux AIO, are tested by the power cuts in cmd/curve-nbd/e2e.
// Those use ext4 on a loop device over nbdkit's write-back cache, which loses all unflushed writes when it is killed.
//
// # What a crash may do
//
// A crash may lose everything that POSIX allows to be lost. Only a unit of 512 or 4096 bytes is
// always written whole or not at all. After a crash, independently of each other,
//
//   - each unit of a file has any content that it has had since the last sync,
//   - a file has any size that it has had since then, without the data beyond,
//   - each name in a directory is missing, or refers to any file that it has referred to since then.
//
// SyncData syncs the units and the size of a file, but not its name. SyncDir syncs the names in one
// directory, and SyncAll everything.
//
// A failed SyncData behaves as in kernels: reads still return the data from the cache, but the data
// counts as clean, so a later SyncData succeeds without writing it. The kernel may also write data
// back by itself, and fail (FailWriteback). Then the next SyncData of each open handle fails. Linux
// may report that to handles opened later too; crashfs does not.
//
// # Handles
//
// An FS is a running machine. Kill ends its process: all calls of the FS fail, and the FS that Kill
// returns has the same cache. Crash returns an FS with a disk as it may be after a power cut now; a
// seed chooses its state. The original FS stays in use, so one run can be crashed at every step.
package crashfs
