package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Options of an MDS. The zero value is good for one machine.
type Options struct {
	// LeaseTTL is how long an open excludes others without being renewed. 0 is for openers in
	// this process: their leases do not end.
	LeaseTTL time.Duration
	// TimeScale is the factor by which the cluster stretches its timeouts, for a slow network or slow disks. The Server
	// tells it to all clients. 0 stands for 1.
	TimeScale int
	// Cluster is for the metadata of a cluster of chunkservers; nil for one machine,
	// which has a single copyset.
	Cluster *cluster.Options
	// Survey asks a chunkserver for its report. With it, an MDS that takes over knows its cluster before the first
	// heartbeats: see cluster.Cluster.Survey.
	Survey func(context.Context, backend.ServerID) (backend.Report, error)
	// Replaced is called if the chunkservers follow another MDS, and this process should end.
	Replaced func(error)
	// TakenOver, if set, is called once after an open has taken a volume from another owner, alive or not. It must not
	// block, as a client's write may wait for the open.
	TakenOver func(volume, from, to string)
	// Chunks finds and frees what is newer than restored metadata.
	Chunks ChunkKeeper
	// Sign signs the grants of gateways; nil for none.
	Sign pb.SignFunc
	// Snapshots lets the volumes of a cluster have snapshots.
	Snapshots SnapshotKeeper
	// MaxLock is the longest lock of a snapshot. 0 is DefaultMaxLock, and below 0 allows none.
	MaxLock time.Duration
	// Secrets seals the secrets in records.
	Secrets SecretOptions
	// StoreID is written into a new store, and must match the id of an existing one, so that nobody serves another
	// cluster's metadata by mistake. It also becomes the id of the cluster. If it is "", any store is accepted, and a
	// new cluster gets a random id.
	StoreID string
	// Now is time.Now by default.
	Now func() time.Time
	// Log is slog.Default() by default.
	Log *slog.Logger
}

// MDS serves the metadata of one cluster. It implements backend.Meta and backend.Topology, and is safe for concurrent
// use. With several MDS, each term of the leader has its own (see Terms). Its fields are constant after New or
// synchronize themselves, except for recent.
type MDS struct {
	*cluster.Cluster // nil on one machine

	db        *observedStore
	leased    store.Leased // nil unless this is one of several MDS
	now       func() time.Time
	log       *slog.Logger
	renewals  *renewals
	attached  *registry
	chunks    ChunkKeeper
	mover     *mover
	sign      pb.SignFunc
	owners    ownerWatch
	scale     timing.Scale
	takenOver func(volume, from, to string) // nil for no callback
	// firstEpoch is below all epochs of this term. It is above those that an earlier MDS may have issued after the last
	// change that this one knows.
	firstEpoch backend.Epoch
	// resumeBy is when gateways have had ResumeWithin to resume their opens.
	resumeBy time.Time
	// inventoryTurn is held while somebody takes an inventory and acts on it. It guards recent.
	inventoryTurn waits.Mutex
	recent        recentInventory

	secrets SecretOptions
	// secretWarnings is nil until the secrets were reviewed.
	secretWarnings atomic.Pointer[[]string]

	snapshots SnapshotKeeper
	maxLock   time.Duration
	// shareKeys is SecretOptions.Share. It fails while another MDS runs 0.5.0.
	shareKeys func(context.Context) error
	// cutting has the id of each volume of which a snapshot is being made.
	cutting      sync.Map
	reaperWanted chan struct{} // holds a token when the reaper should look for removed snapshots

	// Close cancels background and waits for running.
	background context.Context
	stop       context.CancelFunc
	running    sync.WaitGroup
	// began is when this MDS started, according to the function now. uptime is the clock of the recycle bin and of locks.
	began      time.Time
	uptime     uptime
	wakePurger chan struct{} // holds a token when the purger should look at the recycle bin
	// purgedByCaller has the time of the last PurgeVolume for each volume, until PurgeDone.
	purgedByCaller sync.Map
}

var (
	_ backend.Meta     = (*MDS)(nil)
	_ backend.Topology = (*MDS)(nil)
)

// New serves the metadata in db; an empty store becomes an empty cluster. If New succeeds, the MDS owns db.
func New(db store.Store, opts Options) (*MDS, error) {
	if opts.Now == nil {
		opts.Now = time.Now
	}
	opts.Log = cmp.Or(opts.Log, slog.Default())
	if opts.LeaseTTL < 0 {
		return nil, fmt.Errorf("%w: lease time %s: use 0 for leases that do not end", backend.ErrInvalid, opts.LeaseTTL)
	}
	m := &MDS{db: &observedStore{Store: db, records: newRecordJournal(), keys: opts.Secrets.Keys}, now: opts.Now, log: opts.Log, chunks: opts.Chunks, sign: opts.Sign, renewals: newRenewals(opts.LeaseTTL, opts.Now), reaperWanted: make(chan struct{}, 1),
		wakePurger: make(chan struct{}, 1), takenOver: opts.TakenOver, secrets: opts.Secrets}
	m.scale = timing.Scale(opts.TimeScale).Valid()
	m.maxLock, m.shareKeys = cmp.Or(opts.MaxLock, DefaultMaxLock), opts.Secrets.Share
	m.owners.times = m.scale.Gateway()
	m.began, m.uptime.since = opts.Now(), time.Now()
	m.attached = newRegistry(m.db, opts.LeaseTTL, opts.Now)
	m.background, m.stop = context.WithCancel(context.Background())
	var ofCluster bool
	claim := func(tx store.Txn) (err error) {
		ofCluster, err = store.Claim(tx, opts.StoreID)
		if err == nil && opts.Secrets.Keys != nil && !opts.Secrets.ReadOnly {
			err = sealFromStart(tx)
		}
		return err
	}
	err := db.Update(context.Background(), claim)
	if errors.Is(err, backend.ErrReadOnly) {
		err = db.View(context.Background(), claim) // a read-only store was prepared when it was created
	}
	if err == nil {
		m.uptime.stored, err = store.Read(context.Background(), db, store.Uptime)
	}
	if err == nil && opts.Cluster != nil {
		of := *opts.Cluster
		of.Survey, of.TimeScale = opts.Survey, opts.TimeScale
		m.Cluster, err = cluster.Open(db, of, opts.Now, opts.Log)
	}
	m.leased, _ = db.(store.Leased)
	if err == nil && m.leased != nil {
		var sessions uint64
		sessions, err = store.Read(context.Background(), db, store.SessionIDs.Last)
		m.firstEpoch = backend.Epoch(sessions)
	}
	if err == nil && opts.Cluster == nil && ofCluster {
		err = fmt.Errorf("%w: it belongs to a cluster of chunkservers: serve it with `curve-nbd mds`", backend.ErrInvalid)
	}
	if err != nil {
		return nil, fmt.Errorf("open metadata: %w", err)
	}
	m.mover = newMover(m.db, m.Cluster, m, opts.Chunks, m.scale)
	if opts.Snapshots != nil {
		m.snapshots = opts.Snapshots
		m.running.Go(m.runReaper)
		m.running.Go(func() { m.mover.runSweeper(m.background) })
	}
	if opts.Secrets.Keys != nil {
		m.running.Go(func() { (&secretKeeper{SecretOptions: opts.Secrets, m: m}).run(m.background) })
	}
	if opts.Survey != nil {
		m.resumeBy = time.Now().Add(ResumeWithin)
		m.running.Go(m.watchRestore)
		m.running.Go(func() {
			m.Survey(m.background)
			err := m.WatchRivals(m.background)
			// A leader that was deposed without noticing would mistake its own successor for a rival.
			if err != nil && opts.Replaced != nil && (m.leased == nil || m.leased.Confirm(m.background) == nil) {
				opts.Replaced(err)
			}
		})
	}
	return m, nil
}

// Open serves the metadata in the bbolt file at path, making it if it does not exist.
func Open(path string, opts Options) (*MDS, error) {
	db, err := store.OpenBolt(path)
	if err != nil {
		return nil, err
	}
	m, err := New(db, opts)
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return m, nil
}

// Close implements backend.Meta. It ends the background work and closes the store.
func (m *MDS) Close() error {
	m.stop()
	m.running.Wait()
	return m.db.Close()
}

// usable fails if the store is closed.
func (m *MDS) usable(ctx context.Context) error {
	return m.db.View(ctx, func(store.Txn) error { return nil })
}

// Copyset implements backend.Meta.
func (m *MDS) Copyset(ctx context.Context, id backend.CopysetID) (backend.Copyset, error) {
	if err := m.usable(ctx); err != nil {
		return backend.Copyset{}, err
	}
	c, ok := m.Cluster.Copyset(id)
	if !ok {
		return backend.Copyset{}, fmt.Errorf("%w: no %v", backend.ErrNotFound, id)
	}
	return c, nil
}

// ClusterID implements backend.Meta.
func (m *MDS) ClusterID(ctx context.Context) (id string, err error) {
	id, err = store.Read(ctx, m.db, store.ClusterID)
	if err != nil {
		return "", fmt.Errorf("id of the cluster: %w", err)
	}
	return id, nil
}
