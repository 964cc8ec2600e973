package embedded

import (
	"math"
	"path/filepath"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// checkDiskEvery is how often the disk is checked.
const checkDiskEvery = time.Second

// maxPreallocated is how much of the reserve the metadata file gets in advance. It is enough for
// thousands of changes.
const maxPreallocated = 1 << 20

// Names of troubles.
const (
	troubleReadOnly = "read-only"
	troubleSpace    = "space"
	troubleMetadata = "metadata"
	troubleFiles    = "files"
	troubleDamage   = "damage"
)

// ReadOnly says whether volumes can only be read: because of Options.ReadOnly, or because the file
// system is read-only.
func (b *Backend) ReadOnly() bool { return b.readOnly.Load() }

// Troubles describes what is wrong with the disk, and with the store key.
func (b *Backend) Troubles() []backend.Trouble {
	if b.lostSecrets == nil {
		return b.troubles.List()
	}
	return append(b.troubles.List(), b.lostSecrets.List()...)
}

// watch checks the disk regularly until Close.
func (b *Backend) watch(chunks *chunkstore.Store) {
	for range waits.NowAndTicks(b.background, checkDiskEvery) {
		b.CheckDisk()
		b.reportDamage(chunks)
		if b.ReadOnly() {
			continue
		}
		// Probe the metadata: an empty update writes nothing, but fails if any earlier commit has failed.
		if err := b.db.Update(b.background, func(store.Txn) error { return nil }); err != nil {
			b.metadataFailed(err)
		}
		if s, ok := b.db.(store.Wiper); ok {
			_ = s.Wipe() // on an error, the next check tries again
		}
	}
}

// CheckDisk updates ReadOnly and Troubles. It takes a few system calls.
func (b *Backend) CheckDisk() {
	switch {
	case b.dir == nil, b.readOnly.Load():
		return
	case disk.TurnedReadOnly(filepath.Join(b.dir.path, identityName)):
		b.turnReadOnly()
		return
	}
	b.reportMissingFiles()
	b.dir.maintainBallast()
	full, reserve, err := b.reserve.Full()
	if err != nil {
		b.troubles.Report(troubleSpace, diskFails(err))
		return
	}
	b.troubles.Report(troubleSpace, problem.New(problem.DiskFull, problem.Subject{}, "%s", full).
		Explained("existing blocks can be written, new ones cannot", "remove volumes with --purge, or trim"))
	if s, ok := b.db.(store.Preallocator); ok && full == "" {
		_ = s.Preallocate(min(reserve, maxPreallocated)) // on an error, the next check tries again
	}
}

// reportMissingFiles reports lost chunk files as a problem, without waiting for a client to read them.
func (b *Backend) reportMissingFiles() {
	if s, ok := b.chunks.(*chunkstore.Store); ok {
		b.troubles.Report(troubleFiles, s.MissingFilesProblem())
	}
}

// turnReadOnly makes the Backend read-only for the rest of the process, even if the file system becomes writable again.
// A file system turns read-only after an error, which may have lost data that was only in the page cache.
func (b *Backend) turnReadOnly() {
	if b.readOnly.Swap(true) {
		return
	}
	if s, ok := b.chunks.(*chunkstore.Store); ok {
		s.Freeze()
	}
	b.reportReadOnly()
}

func (b *Backend) reportReadOnly() {
	b.troubles.Report(troubleReadOnly, problem.New(problem.DiskReadOnly, problem.Subject{}, "the file system of %s is read-only", b.dir.path).
		Explained("volumes can be read, but not written", "see the kernel's log, check the file system, mount it for writing and restart the gateway"))
}

func diskFails(err error) problem.Problem {
	return problem.New(problem.DiskFailing, problem.Subject{}, "%v", err).
		Explained("volumes may not be created or changed", "see the kernel's log, check the disk, and restart the gateway")
}

// Room returns how many more bytes the volumes may take.
func (b *Backend) Room() int64 {
	if b.reserve == nil {
		return math.MaxInt64
	}
	return b.reserve.Room()
}

// ChecksumErrors counts the reads that have found damage since Open.
func (b *Backend) ChecksumErrors() int64 {
	if s, ok := b.chunks.(*chunkstore.Store); ok {
		return s.Stats().ChecksumErrors
	}
	return 0
}
