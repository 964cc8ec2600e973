package chunkstore

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/hugepage"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// ringDemand is how many flushes must have wanted the log before a ring is created.
	ringDemand = 16
	// ringRetry is how many more must want it after a failure.
	ringRetry = 10_000
	// A ring takes at most 1/ringShare of the room on the disk. There is none if that is less than ringStart.
	ringShare = 32
	// ringStart is how much of a new ring is prepared.
	ringStart = 4 << 20
	// ringIdleTicks is how long an unused ring is kept: 5 minutes by default. A new one must be filled with zeros.
	ringIdleTicks = 10 * cleanTicks
)

var errRingNeeded = errors.New("the intent log has blocks of a chunk that cannot be synced")

// intentKeeper creates the ring when flushes want it, enlarges it, syncs the chunks of its older half, and retires it
// when it is idle. So a store at rest has no ring, and a ring costs writes only in proportion to its use.
type intentKeeper struct {
	*intentLog
	fs     disk.FS
	syncer *syncer

	// tending is held for all that work, and guards lent.
	tending fastMutex
	// lent has the buffers of the records.
	lent    []*[]byte
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func (k *intentKeeper) start() {
	ctx, cancel := context.WithCancel(context.Background())
	k.cancel = cancel
	if k.opts.Intents.MaxBytes == 0 || k.opts.manualIntents {
		return
	}
	k.running.Go(func() {
		for waits.Nap(ctx, k.opts.CleanAfter/cleanTicks, k.wake) {
			k.tend()
		}
	})
}

func (k *intentKeeper) stop() {
	k.cancel()
	k.running.Wait()
}

// tend does the work that is due.
func (k *intentKeeper) tend() {
	k.tending.Lock()
	defer k.tending.Unlock()
	k.mu.Lock()
	idle := k.tick.Load()-k.wantedAt > ringIdleTicks
	if idle {
		k.demand = min(k.demand, 0)
	}
	wanted, accepting, grows := k.demand >= ringDemand, k.accepting, k.wantsGrowth()
	end := min(k.prepared+k.growthStep(), k.size)
	older := slices.Collect(maps.Keys(k.halves[1-k.current].live))
	k.mu.Unlock()
	var err error
	switch {
	case k.frozen.Load():
	case k.file == nil && wanted:
		err = k.create()
	case k.file != nil && (idle || !accepting):
		_ = k.retireLocked() // the next call tries again, and Close reports the error
	case grows:
		err = k.prepare(end)
	default:
		k.syncChunks(older)
		err = k.noteWritten()
	}
	if err != nil {
		k.log.Info("flushes go without the intent log for a while", "path", k.opts.Intents.Path, "reason", err)
		k.suspend()
	}
}

// noteWritten puts the number of the last record into the header. Without it, a ring that has lost its last records would
// look as if they had never been written. Caller holds tending.
func (k *intentKeeper) noteWritten() error {
	k.writing.Lock()
	defer k.writing.Unlock()
	if k.file == nil || k.sealed.number != k.durable || k.header.written == k.sealed.number {
		return nil
	}
	k.header.written = k.sealed.number
	return k.writeHeader()
}

// cacheKey returns the value for ringHeader.cache, or 0 if the page cache has no identity.
func (k *intentKeeper) cacheKey() uint64 {
	if id := k.fs.CacheID(k.opts.Intents.Path); id != "" {
		return xxhash.Sum64String(id) | 1
	}
	return 0
}

// create creates a ring. Caller holds tending.
func (k *intentKeeper) create() error {
	size := min(k.opts.Intents.MaxBytes, MaxIntentBytes)
	if k.opts.Reserve != nil {
		size = min(size, k.opts.Reserve.Room()/ringShare)
	}
	if size < min(ringStart, k.opts.Intents.MaxBytes) {
		return backend.ErrNoSpace
	}
	if err := k.removeRing(); err != nil {
		return err
	}
	file, err := k.fs.Create(k.opts.Intents.Path)
	if err != nil {
		return err
	}
	notes, err := k.fs.Create(k.opts.Intents.Path + OverwritesSuffix)
	if err != nil {
		return errors.Join(err, file.Close(), k.removeRing())
	}
	k.writing.Lock()
	k.file, k.header = file, ringHeader{salt: rand.Uint64() | 1, cache: k.cacheKey()}
	k.sealed.buf = k.newBuffer()
	err = k.writeHeader()
	k.mu.Lock()
	k.next = record{number: k.durable + 1, buf: k.newBuffer()}
	k.halves = [2]ringHalf{{first: k.next.number, live: map[*chunk]uint64{}}, {live: map[*chunk]uint64{}}}
	k.current, k.head, k.prepared, k.size = 0, pageSize, pageSize, size&^(2*pageSize-1)
	k.volumes = map[backend.VolumeID]bool{}
	k.overwrites.file, k.overwrites.salt = notes, uint32(k.header.salt)
	k.mu.Unlock()
	k.writing.Unlock()
	if err := errors.Join(err, k.prepare(min(ringStart, k.size)), k.fs.SyncDir(path.Dir(k.opts.Intents.Path))); err != nil {
		return err
	}
	if err := k.opts.Intents.Announce(true); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.accepting = true
	return nil
}

// newBuffer returns the memory for an empty record, valid until closeRing. It is part of a huge page if possible, so
// that a record reaches the disk as one segment. Caller holds tending.
func (k *intentKeeper) newBuffer() []byte {
	lent := hugepage.Get(maxRecordBytes)
	if lent == nil {
		return disk.AlignedBuffer(maxRecordBytes)[:pageSize]
	}
	k.lent = append(k.lent, lent)
	return (*lent)[:pageSize]
}

// prepare fills the ring with zeros up to end, so that writing a record changes no metadata of the file system. Caller
// holds tending.
func (k *intentKeeper) prepare(end int64) error {
	if k.opts.Reserve != nil && k.opts.Reserve.Room() < 2*(end-k.prepared) {
		return backend.ErrNoSpace
	}
	blank := disk.AlignedBuffer(int(min(end, 1<<20)))
	for off := k.prepared; off < end; off += int64(cap(blank)) {
		if _, err := k.file.WriteDirect(blank[:min(int64(cap(blank)), end-off)], off); err != nil {
			return err
		}
	}
	if err := k.file.SyncData(); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.prepared = end
	return nil
}

// syncChunks syncs chunks, which revokes their records. A chunk that fails keeps them.
func (k *intentKeeper) syncChunks(chunks []*chunk) {
	var all errgroup.Group
	all.SetLimit(k.opts.SyncWorkers)
	for _, c := range chunks {
		all.Go(func() error { return k.syncer.flushNow(c) })
	}
	_ = all.Wait() // the next flush of the chunk's volume reports a failed sync
}

// liveChunks returns the chunks that have records, some of them twice.
func (k *intentKeeper) liveChunks() []*chunk {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.AppendSeq(slices.Collect(maps.Keys(k.halves[0].live)), maps.Keys(k.halves[1].live))
}

// retire syncs all chunks that have records, and removes the ring.
func (k *intentKeeper) retire() error {
	k.tending.Lock()
	defer k.tending.Unlock()
	return k.retireLocked()
}

// retireWith retires a ring that has ever had blocks of a volume, so that these do not outlast the volume. After a
// failure, tend tries again.
func (k *intentKeeper) retireWith(volume backend.VolumeID) {
	k.mu.Lock()
	has := k.volumes[volume]
	k.mu.Unlock()
	if has {
		_ = k.retire()
	}
}

func (k *intentKeeper) retireLocked() error {
	if k.file == nil || k.frozen.Load() {
		return nil
	}
	k.mu.Lock()
	k.accepting, k.demand = false, min(k.demand, 0)
	k.mu.Unlock()
	k.syncChunks(k.liveChunks())
	if len(k.liveChunks()) > 0 {
		return errRingNeeded
	}
	if err := k.opts.Intents.Announce(false); err != nil {
		return err
	}
	k.closeRing()
	return k.removeRing()
}

// closeRing closes the file. No replay may need the records that are not written yet, or no more may be committed.
func (k *intentKeeper) closeRing() {
	k.writing.Lock()
	defer k.writing.Unlock()
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.file != nil {
		_ = k.file.Close() // each write was synced
	}
	if k.overwrites.file != nil {
		_ = k.overwrites.file.Close() // nothing in it has to be durable
		k.overwrites.file = nil
	}
	k.durable = max(k.durable, k.next.number)
	k.file, k.sealed, k.next, k.volumes = nil, record{}, record{}, nil
	for _, lent := range k.lent {
		hugepage.Put(lent)
	}
	k.lent = nil
}

func (k *intentKeeper) removeRing() error {
	for _, file := range []string{k.opts.Intents.Path, k.opts.Intents.Path + OverwritesSuffix} {
		if err := k.fs.Remove(file); err != nil && !disk.NotExist(err) {
			return disk.Error("remove the intent log", err)
		}
	}
	return nil
}
