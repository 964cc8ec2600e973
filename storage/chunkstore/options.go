package chunkstore

import (
	"cmp"
	"log/slog"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Options of a Store. Zero values stand for the defaults.
type Options struct {
	// MaxOpenChunks bounds the chunk files that are kept open. There are more only while all of
	// them are in use. Default defaultOpenChunks().
	MaxOpenChunks int
	// TableMemory bounds the memory for the tables of open chunks: 4 bytes for each 4 KiB of a
	// chunk. Other tables are read again from their file. Default 128 MiB.
	TableMemory int64
	// CleanAfter is how long a chunk must be idle before its dirty mark is removed. Default 30 s.
	CleanAfter time.Duration
	// These are numbers of goroutines: how many changes and how many reads run at the same time,
	// how many volumes are flushed, and how many files are synced. Defaults 16, 16, 4, 16. With Linux AIO, a
	// flush syncs more files than SyncWorkers at once.
	WriteWorkers, ReadWorkers, FlushWorkers, SyncWorkers int
	// QueueDepth bounds the operations that wait: for each write worker, for all read workers
	// together, and for all flushes together. Default 256.
	QueueDepth int
	// WriteBehind starts the writeback of large changes when they are made, instead of at the next flush, and makes
	// flushes write the small ones in pieces. Use it if all changes are flushed soon, but no client waits for the
	// flush.
	WriteBehind bool
	// Replicated says that other stores have the same chunks. A block that gets a new checksum after a crash then
	// cannot be read until it has been compared with them: see ErrUnverified.
	Replicated bool
	// Inventory comes from the store that last used the directory, or is nil. With it, Open neither lists nor syncs the
	// directory.
	Inventory *Inventory
	// Manifest is the path of a file in which the store lists its chunk files, or "" for none. A listed file that is
	// missing, empty or an old copy is damage, as after Expect. If there is no manifest, Open builds one from the
	// directory. The caller must delete the manifest if a store that did not use it has changed the directory.
	Manifest string
	// Shadow is the path of a file that preserves the checksums when the process is killed, or "" for none: see
	// shadow.go. The caller must delete the file if a store that did not use it has changed the directory.
	Shadow string
	// Intents configures the intent log, for a store without replicas: see intentlog.go.
	Intents IntentLog
	// Recomputed, if set, is called with the blocks of a chunk that got a new checksum after a power cut, because
	// unflushed writes may have changed them, and with those of a broken last record of the intent log. It must not
	// block, and must not call the store.
	Recomputed func(volume backend.VolumeID, chunk backend.ChunkID, blocks []int)
	// ReadOnly opens the directory without ever writing to it. Changes fail with
	// backend.ErrReadOnly.
	ReadOnly bool
	// Reserve decides whether a write may take new disk space. If it is nil, every write may.
	Reserve *disk.Reserve
	// Layers enables snapshots of volumes. Chunk ids must then be below 1<<40.
	Layers bool
	// Logger gets messages about crash recovery and failing disks. Default slog.Default().
	Logger *slog.Logger

	// planted are bugs that tests switch on, to show that they find them.
	planted plantedBugs
	// manualIntents leaves the background work of the intent log to a test.
	manualIntents bool
}

// defaultOpenChunks returns half of the process's limit of open files, because sockets and logs need descriptors too.
// It is at most 65536, which is 1 TiB of chunks and takes about 100 MiB of kernel memory.
func defaultOpenChunks() int {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return 512 // half of the usual 1024
	}
	return int(min(limit.Cur/2, 65536))
}

func (o Options) withDefaults() Options {
	set := func(v *int, to int) {
		if *v <= 0 {
			*v = to
		}
	}
	set(&o.MaxOpenChunks, defaultOpenChunks())
	set(&o.WriteWorkers, 16)
	set(&o.ReadWorkers, 16)
	set(&o.FlushWorkers, 4)
	set(&o.SyncWorkers, 16)
	set(&o.QueueDepth, 256)
	if o.TableMemory <= 0 {
		o.TableMemory = 128 << 20
	}
	if o.CleanAfter <= 0 {
		o.CleanAfter = 30 * time.Second
	}
	o.Logger = cmp.Or(o.Logger, slog.Default())
	return o
}
