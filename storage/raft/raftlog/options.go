package raftlog

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/places"
)

// Options of a Log. Zero values stand for the defaults.
type Options struct {
	// SegmentBytes is the size of a segment file. Default 64 MiB. It may change
	// from one Open to the next.
	SegmentBytes int64
	// CacheBytes bounds the entries kept in memory for followers, all groups
	// together. Default 64 MiB.
	CacheBytes int64
	// QueueBytes bounds the entries that are queued and not durable. StoreLogs waits if there are
	// more. Default 64 MiB.
	QueueBytes int64
	// Reserve is how many spare segments are kept, so that a full disk is noticed long before the
	// log needs a new one. Default 2.
	Reserve int
	// Blocking makes StoreLogs and DeleteRange wait for the sync. Otherwise they return when their
	// records are queued, and callers use AfterDurable.
	Blocking bool
	// NoAIO makes the log use write and fdatasync instead of Linux AIO. That takes more CPU time. But the kernel needs
	// tens of milliseconds longer to end a process that has used AIO, so its peers notice a crash that much later.
	NoAIO bool
	// Failed is called once if the log cannot be written any more. The process must then stop
	// serving: only what was reported durable can be relied on. It is called on a goroutine of the
	// log and must not call Close.
	Failed func(error)
	Logger *slog.Logger
	// Places is that of the chunk store on the same disk, nil for none: see Log.UsePlaces. Close it after the log.
	Places *places.Pool
	// Expected are the groups that the caller knows from earlier starts. If the log has lost all traces of one, Open
	// records it as damaged. Otherwise it would pass for a new group at the next start, and could vote again.
	Expected []backend.CopysetID

	planted plantedBugs
	// idle replaces markIdle in tests.
	idle time.Duration
}

const (
	minSegmentBytes = 64 << 10
	maxSegmentBytes = 256 << 20
	// maxGroups bounds the roster, which every segment starts with.
	maxGroups = 4096
	// maxBatch is the size from which a round is written in several batches, in bytes.
	maxBatch = 4 << 20
	// minBuffer is the least size of the buffer for a batch, in bytes.
	minBuffer = 64 << 10
	// keepSegments is how many segments may be in use before the oldest one is emptied, unless the
	// disk is full.
	keepSegments = 4
	// With more than overgrownSegments in use, raft snapshots have failed to free the oldest one.
	overgrownSegments = 16
	// usualSegments is how many files, in use or spare, a log keeps however little it needs.
	usualSegments = 12
	// A log that has used more keeps them as spares for peakLasts, but at most maxSpares.
	peakLasts = 20 * time.Second
	maxSpares = 16
	// The mark is written markIdle after the last batch, and every markBusy while there are more.
	markIdle = 100 * time.Millisecond
	markBusy = time.Second
	// retryReserve is the time between two tries to make a spare segment.
	retryReserve = time.Second
	// retrySpace is the time between two tries to write on a full disk.
	retrySpace = time.Second
	maxKey     = 1 << 10
	maxValue   = 64 << 10
)

func (o Options) withDefaults() (Options, error) {
	o.SegmentBytes = cmp.Or(o.SegmentBytes, 64<<20)
	o.CacheBytes = cmp.Or(o.CacheBytes, 64<<20)
	o.QueueBytes = cmp.Or(o.QueueBytes, 64<<20)
	o.Reserve = cmp.Or(o.Reserve, 2)
	o.idle = cmp.Or(o.idle, markIdle)
	o.Logger = cmp.Or(o.Logger, slog.Default())
	if o.Failed == nil {
		o.Failed = func(error) {}
	}
	switch {
	case o.SegmentBytes < minSegmentBytes || o.SegmentBytes > maxSegmentBytes || o.SegmentBytes%blockBytes != 0:
		return o, fmt.Errorf("%w: raft log segments of %d bytes: use a multiple of %d from %d to %d",
			backend.ErrInvalid, o.SegmentBytes, blockBytes, minSegmentBytes, maxSegmentBytes)
	case o.CacheBytes < 0 || o.QueueBytes < 0 || o.Reserve < 0:
		return o, fmt.Errorf("%w: raft log cache of %d, queue of %d bytes, reserve of %d segments: must not be negative",
			backend.ErrInvalid, o.CacheBytes, o.QueueBytes, o.Reserve)
	}
	return o, nil
}

// maxRecord returns the size limit of a record.
func (o Options) maxRecord() int64 { return o.SegmentBytes / 2 }

// diskError adds to an error of the file system what the log was doing.
func diskError(what string, err error) error { return disk.Error("raft log: "+what, err) }
