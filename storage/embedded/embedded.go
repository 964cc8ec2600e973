package embedded

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

const (
	// DefaultRecycleKeep is how long a removed volume can be recovered.
	DefaultRecycleKeep = mds.DefaultRecycleKeep
	// PurgeAtOnce, as Options.RecycleKeep, deletes removed volumes right away.
	PurgeAtOnce = mds.PurgeAtOnce
)

// Options of a Backend. The zero value has the defaults.
type Options struct {
	// Owner describes this process to others that try to open the data directory. Default
	// "gateway".
	Owner string
	// RecycleKeep is how long removed volumes can be recovered. 0 is DefaultRecycleKeep, and below
	// 0 is PurgeAtOnce.
	RecycleKeep time.Duration
	// MaxLock is mds.Options.MaxLock.
	MaxLock time.Duration
	// Expired, if set, is called for each volume that the recycle bin purges because RecycleKeep is over. It may be
	// called before Open returns.
	Expired func(backend.VolumeInfo)
	// ScrubEvery is how often all data is read and verified. 0 is DefaultScrubEvery, and below 0 is never.
	ScrubEvery time.Duration
	// Recomputed, if set, is called with a volume's name and a description of its blocks that got a new checksum after
	// a power cut. It is called once for each such volume.
	Recomputed func(volume, blocks string)
	// Chunks configures the chunk store of a data directory.
	Chunks chunkstore.Options
	// Log is slog.Default() by default.
	Log *slog.Logger
	// Inventory is what Backend.Inventory has returned for the directory. With it, Open need not
	// list the chunks on the disk. Open ignores it if it is not valid.
	Inventory []byte
	// ReadOnly opens an existing directory, and never writes to it.
	ReadOnly bool
	// OrReadOnly acts like ReadOnly if the file system is read-only, and reports that as a problem. Without it, Open
	// refuses a read-only file system.
	OrReadOnly bool
	// StoreKeys seal the secrets in the records of a data directory. Without them, sealed secrets stay sealed.
	StoreKeys *storekey.Ring
	// LeaveSecrets keeps readable secrets as they are, for a program that may not have the key of the directory's gateway.
	LeaveSecrets bool
	// Metrics gets the chunk store's counters; nil for none.
	Metrics prometheus.Registerer
}

// Backend is the storage in a data directory, or in memory.
type Backend struct {
	dir    *dataDir    // nil in memory
	db     store.Store // of the directory
	mds    *mds.MDS
	chunks backend.Chunks
	log    *slog.Logger

	purger *mds.Purger // nil if the directory is read-only

	// These fields describe the state of the disk, which watch keeps up to date. leases is used once the metadata
	// cannot be written.
	readOnly    atomic.Bool
	troubles    backend.Troubles
	lostSecrets *backend.Troubles // nil in memory
	reserve     *disk.Reserve     // nil in memory
	leases      memoryLeases
	recomputed  *recomputed // nil in memory

	snapshots snapshots

	// background is the context of the goroutines in running. Close ends it.
	background context.Context
	stop       context.CancelFunc
	running    sync.WaitGroup

	close     sync.Once
	closeErr  error
	inventory []byte
}

// Open opens the data directory dir, and creates it if it is missing or empty. Errors:
//
//   - backend.ErrBusy: another process has it open.
//   - backend.ErrInvalid: it is not a data directory, or a part of it is missing.
//   - backend.ErrNotSupported: a newer program has written it.
//   - backend.ErrChecksum: it is damaged.
//   - backend.ErrReadOnly, backend.ErrNoSpace: the disk is read-only or full.
func Open(dir string, opts Options) (_ *Backend, err error) {
	var opened []func() error
	defer func() {
		for i := len(opened) - 1; err != nil && i >= 0; i-- {
			err = errors.Join(err, opened[i]())
		}
	}()

	opts.Owner = cmp.Or(opts.Owner, "gateway")
	d, as, err := openDirAs(dir, opts)
	if err != nil {
		return nil, err
	}
	opened = append(opened, d.close)
	d.maintainBallast()
	db, err := as.openMeta(d.metaFile())
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", dir, err)
	}
	opened = append(opened, db.Close)
	opts.Chunks.Inventory = d.readInventory(db, opts.Inventory)
	lostSecrets := &backend.Troubles{Log: cmp.Or(opts.Log, slog.Default())}
	secrets := mds.SecretOptions{Keys: opts.StoreKeys, ReadOnly: as.readOnly || opts.LeaveSecrets, Lost: func(p problem.Problem) { lostSecrets.Report("secrets", p) }}
	m, err := mds.New(db, mds.Options{StoreID: d.identity.UUID, Log: opts.Log, Secrets: secrets, MaxLock: opts.MaxLock})
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", dir, err)
	}
	opened[len(opened)-1] = m.Close // which closes db
	opts.Chunks.Logger = cmp.Or(opts.Chunks.Logger, opts.Log)
	if d.lossAccepted() && !as.readOnly {
		if err := m.DisownMirroredSnapshots(context.Background()); err != nil {
			return nil, fmt.Errorf("data directory %s: %w", dir, err)
		}
	}
	if opts.Chunks.Manifest, err = d.manifestFile(cmp.Or(opts.Log, slog.Default())); err != nil {
		return nil, fmt.Errorf("data directory %s: %w", dir, err)
	}
	opts.Chunks.Shadow, opts.Chunks.Intents = d.shadowFile(), d.intentLog(opts.Chunks.Intents.MaxBytes)
	recomputed := &recomputed{report: opts.Recomputed, byVolume: map[backend.VolumeID]*recomputedBlocks{}}
	opts.Chunks.Recomputed = recomputed.add
	reserve := cmp.Or(opts.Chunks.Reserve, disk.NewReserve(func() (disk.Space, error) { return disk.SpaceOf(dir) }))
	opts.Chunks.ReadOnly, opts.Chunks.Reserve, opts.Chunks.Layers = as.readOnly, reserve, true
	chunks, err := chunkstore.Open(as.fs(), d.chunksDir(), opts.Chunks)
	if err != nil {
		return nil, fmt.Errorf("data directory %s: chunks: %w", dir, d.adviseOnIntents(err))
	}
	opened = append(opened, chunks.Close)

	if opts.Metrics != nil {
		if err := opts.Metrics.Register(chunks); err != nil {
			return nil, err
		}
	}

	b := newBackend(m, chunks, opts)
	b.dir, b.db, b.reserve, b.recomputed = d, db, reserve, recomputed
	b.lostSecrets = lostSecrets
	opened = append(opened, func() error { b.stop(); return nil })
	if !as.readOnly {
		err = m.ForgetUnfinished(b.background)
	}
	if err = errors.Join(err, b.loadVersions(b.background)); err != nil {
		return nil, fmt.Errorf("data directory %s: %w", dir, err)
	}
	b.reportMissingFiles()
	if as.readOnly {
		b.readOnly.Store(true)
		if as.forced {
			b.reportReadOnly()
		}
		b.running.Go(func() { b.watch(chunks) })
		return b, nil
	}
	candidates, err := b.takeOver(chunks)
	if errors.Is(err, backend.ErrNoSpace) {
		err = fmt.Errorf("%w: free a few MiB on this disk, or enlarge it; serve --read-only needs none", err)
	}
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", dir, err)
	}
	b.running.Go(func() { b.watch(chunks) })
	b.running.Go(func() { b.checkChunks(chunks, cmp.Or(opts.ScrubEvery, DefaultScrubEvery)) })
	b.startPurger(opts)
	b.running.Go(func() { b.deleteOrphans(candidates) })
	b.running.Go(func() { b.mergeLayers(chunks) })
	return b, nil
}

// OpenMemory returns an empty Backend in memory, for tests, benchmarks and temporary volumes.
func OpenMemory(opts Options) (*Backend, error) {
	m, err := mds.New(store.NewMemory(), mds.Options{Log: opts.Log})
	if err != nil {
		return nil, err
	}
	b := newBackend(m, memory.New(), opts)
	b.startPurger(opts)
	return b, nil
}

func newBackend(m *mds.MDS, chunks backend.Chunks, opts Options) *Backend {
	ctx, stop := context.WithCancel(context.Background())
	b := &Backend{mds: m, chunks: chunks, log: opts.Log, background: ctx, stop: stop}
	b.log = cmp.Or(b.log, slog.Default())
	b.troubles.Log = b.log
	return b
}

func (b *Backend) startPurger(opts Options) {
	b.purger = b.mds.StartPurger(mds.PurgeOptions{Keep: opts.RecycleKeep, Delete: b.chunks.Delete, Expired: opts.Expired})
}

// takeOver ends the leases of the last process, and returns the chunks that may be orphans.
func (b *Backend) takeOver(chunks chunkLister) ([]backend.ChunkID, error) {
	released, err := b.mds.ReleaseAll(b.background)
	if err != nil {
		return nil, err
	}
	if released > 0 {
		b.log.Info("leases of the last gateway released", "volumes", released)
	}
	return b.orphanCandidates(chunks)
}

// Meta returns the metadata. Backend.Close closes it.
func (b *Backend) Meta() backend.Meta { return fencingMeta{MDS: b.mds, b: b} }

// Chunks returns the data. Backend.Close closes it.
func (b *Backend) Chunks() backend.Chunks { return b.chunks }

// Dir returns the data directory, "" in memory.
func (b *Backend) Dir() string {
	if b.dir == nil {
		return ""
	}
	return b.dir.path
}

// Usage returns the bytes of disk that a volume's chunks take.
func (b *Backend) Usage(ctx context.Context, id backend.VolumeID) (int64, error) {
	segments, err := b.mds.Segments(ctx, id)
	if err != nil {
		return 0, err
	}
	var total int64
	for _, s := range segments {
		n, err := b.chunks.Usage(ctx, s.Chunks)
		if err != nil {
			return 0, fmt.Errorf("usage of segment %d of %s: %w", s.Index, id, err)
		}
		total += n
	}
	return total, nil
}

// Close makes everything durable and releases the data directory. Repeated calls return the error
// of the first.
func (b *Backend) Close() error {
	b.close.Do(func() {
		b.stop()
		b.running.Wait()
		if b.purger != nil {
			b.purger.Stop()
		}
		// The metadata must outlive the last operation on data. The lock comes last, as another
		// process may open the directory from then on.
		b.closeErr = b.chunks.Close()
		b.inventory = b.makeInventory()
		b.closeErr = errors.Join(b.closeErr, b.mds.Close())
		if b.dir != nil {
			b.closeErr = errors.Join(b.closeErr, b.dir.close())
		}
	})
	return b.closeErr
}
