package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/machine"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/schedule"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Cluster implements backend.Topology. A nil Cluster stands for metadata without chunkservers:
// all its calls fail with backend.ErrNotSupported.
type Cluster struct {
	opts  Options
	db    store.Store
	now   func() time.Time
	log   *slog.Logger
	start time.Time

	// stored mirrors the topology in the store, and can be read without a lock. A writer holds change until its change
	// is durable. "The lock" in this package is change, which is taken before mu.
	stored atomic.Pointer[topology]
	change waits.Mutex
	// surveyed is closed when a Survey has ended.
	surveyed  chan struct{}
	witnesses witnesses
	// replaced says that this MDS must end, because the chunkservers follow a later restore: see checkNotReplaced.
	replaced atomic.Bool
	// dissolving names a pool that takes no new chunks, because some of its copysets are about to end.
	dissolving atomic.Pointer[string]
	// waking is held by checkAfterSilence, so that only one of several heartbeats polls the chunkservers.
	waking waits.Mutex
	// strays maps the id of each copyset that was reported with data, but is not stored, to a stray.
	strays sync.Map

	mu         sync.Mutex // guards the fields below
	heartbeats uint64     // received so far
	servers    map[backend.ServerID]*server
	reported   map[backend.CopysetID]replicas
	led        map[backend.CopysetID]time.Time // when a leader last reported
	// leads says who leads each copyset and since when. leaderTransfers says who should lead it instead.
	leads           map[backend.CopysetID]lead
	leaderTransfers map[backend.CopysetID]lead
	// moves has the last move of each copyset that this MDS has decided.
	moves         map[backend.CopysetID]schedule.Step
	stalls        map[backend.CopysetID]stall
	unreached     map[backend.ServerID]stall
	scheduled     time.Time // when the scheduler last ran
	balanced      time.Time // when it last looked for improvements
	lastEmptyPlan time.Time // when it last found nothing to do
	// planned is the topology at the last plan. A change, such as a retirement, makes the scheduler run again at once.
	planned *topology
	spread  time.Time // when a replica last moved to make servers more equal
	grown   time.Time // when it last looked for missing copysets, or a new server joined
	// first has the highest id of each pool's first copysets, if this MDS has created them.
	first map[string]backend.CopysetID
}

// Open returns the cluster that is stored in db.
func Open(db store.Store, opts Options, now func() time.Time, log *slog.Logger) (*Cluster, error) {
	asked := opts.Auto.Replicas
	opts, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	c := &Cluster{
		opts: opts, db: db, now: now, log: log, start: now(), balanced: now(), grown: now(),
		surveyed:        make(chan struct{}),
		servers:         map[backend.ServerID]*server{},
		reported:        map[backend.CopysetID]replicas{},
		led:             map[backend.CopysetID]time.Time{},
		leads:           map[backend.CopysetID]lead{},
		moves:           map[backend.CopysetID]schedule.Step{},
		leaderTransfers: map[backend.CopysetID]lead{},
		stalls:          map[backend.CopysetID]stall{},

		unreached: map[backend.ServerID]stall{},
		first:     map[string]backend.CopysetID{},
	}
	if leased, ok := db.(store.Leased); ok {
		after := leased.Applied()
		if err := db.Update(context.Background(), func(tx store.Txn) error { return store.BeginTerm(tx, after) }); err != nil {
			return nil, err
		}
	}
	var t topology
	err = db.View(context.Background(), func(tx store.Txn) (err error) {
		if t.servers, err = store.Servers(tx); err != nil {
			return err
		}
		if t.copysets, err = store.Copysets(tx); err != nil {
			return err
		}
		if err = t.readPools(tx); err != nil {
			return err
		}
		last, err := store.CopysetIDs.Last(tx)
		if err != nil {
			return err
		}
		t.last = backend.CopysetID(last)
		if t.version, err = store.ClusterVersion(tx); err != nil {
			return err
		}
		t.orders, err = store.GetOrders(tx)
		return err
	})
	t.book = bookOf(t.servers)
	t.setDissolvedAside()
	c.stored.Store(&t)
	c.witnesses.init(&t, c.start)
	if has := c.definition(c.view().in("")).Replicas; asked != 0 && asked != has {
		log.Warn("--replicas counts only for a new cluster: `curve-nbd pool set default --replicas N` changes the count", "replicas", has, "ignored", asked)
	}
	return c, err
}

// topology is the stored servers and copysets, by id. It is immutable.
type topology struct {
	servers  []store.Server
	copysets []store.Copyset
	// last is the highest copyset id that was issued.
	last   backend.CopysetID
	orders store.Orders
	// version is the cluster version, 0 while a chunkserver reports none.
	version uint32
	book    uint64 // see bookOf
	// pools are the named pools, by name. dissolved are the copysets that have ended with their pool.
	pools     []backend.Pool
	dissolved []backend.CopysetID
	// goals has the new replica count of each pool whose count is changing.
	goals map[string]int
}

// setDissolvedAside moves the dissolved copysets from t.copysets to t.dissolved. t must not be shared yet.
func (t *topology) setDissolvedAside() {
	t.copysets = slices.DeleteFunc(t.copysets, func(c store.Copyset) bool {
		if c.Dissolved {
			t.dissolved = append(slices.Clip(t.dissolved), c.ID)
		}
		return c.Dissolved
	})
}

func serverIndex(servers []store.Server, id backend.ServerID) (int, bool) {
	return slices.BinarySearchFunc(servers, id, func(s store.Server, id backend.ServerID) int { return cmp.Compare(s.ID, id) })
}

func copysetIndex(copysets []store.Copyset, id backend.CopysetID) (int, bool) {
	return slices.BinarySearchFunc(copysets, id, func(c store.Copyset, id backend.CopysetID) int { return cmp.Compare(c.ID, id) })
}

func (t *topology) copyset(id backend.CopysetID) (store.Copyset, bool) {
	i, ok := copysetIndex(t.copysets, id)
	if !ok {
		return store.Copyset{}, false
	}
	return t.copysets[i], true
}

// with returns a topology with new or changed servers and copysets.
func (t *topology) with(servers []store.Server, copysets []store.Copyset) *topology {
	next := new(*t)
	next.servers, next.copysets = slices.Clone(t.servers), slices.Clone(t.copysets)
	for _, s := range servers {
		i, known := serverIndex(next.servers, s.ID)
		if !known {
			next.servers = slices.Insert(next.servers, i, s)
		}
		next.servers[i] = s
	}
	if len(servers) > 0 {
		next.book = bookOf(next.servers)
	}
	for _, c := range copysets {
		i, known := copysetIndex(next.copysets, c.ID)
		if !known {
			next.copysets = slices.Insert(next.copysets, i, c)
		}
		next.copysets[i] = c
		next.last = max(next.last, c.ID)
	}
	next.setDissolvedAside()
	return next
}

// lock takes c.change, which permits changes to the stored topology.
func (c *Cluster) lock(ctx context.Context) (unlock func(), err error) {
	if !c.change.Acquire(ctx) {
		return nil, ctx.Err()
	}
	return c.change.Unlock, nil
}

// save stores servers and copysets. Call it with the lock held.
func (c *Cluster) save(ctx context.Context, servers []store.Server, copysets []store.Copyset) error {
	// A cancelled Update may still commit, and c.stored must not differ from the store.
	err := c.db.Update(context.WithoutCancel(ctx), func(tx store.Txn) error {
		for _, s := range servers {
			if err := store.PutServer(tx, s); err != nil {
				return err
			}
		}
		for _, record := range copysets {
			if err := store.PutCopyset(tx, record); err != nil {
				return err
			}
		}
		return store.ClaimForCluster(tx)
	})
	if err != nil {
		return err
	}
	c.stored.Store(c.stored.Load().with(servers, copysets))
	return nil
}

// usable fails for a nil Cluster, and when the store is closed, because answers from memory would then be outdated.
func (c *Cluster) usable(ctx context.Context) error {
	if c == nil {
		return fmt.Errorf("%w: this metadata is of one machine, without chunkservers", backend.ErrNotSupported)
	}
	return c.db.View(ctx, func(store.Txn) error { return nil })
}

// Register implements backend.Topology.
func (c *Cluster) Register(ctx context.Context, info backend.ServerInfo) (backend.ServerInfo, error) {
	if err := c.usable(ctx); err != nil {
		return backend.ServerInfo{}, fmt.Errorf("register chunkserver: %w", err)
	}
	registered, err := c.register(ctx, info)
	if err != nil {
		return backend.ServerInfo{}, fmt.Errorf("register chunkserver %.80q at %.80q: %w", info.UUID, info.Address, err)
	}
	c.schedule(ctx)
	return registered, nil
}

func (c *Cluster) register(ctx context.Context, info backend.ServerInfo) (backend.ServerInfo, error) {
	record := store.Server{UUID: info.UUID, Address: info.Address, PeerAddress: info.PeerAddress, Zone: info.Zone, PID: info.PID, Pool: info.Pool.Name}
	if err := errors.Join(record.Check(), checkLife(info.Life), machine.Check(info.Machine)); err != nil {
		return backend.ServerInfo{}, err
	}
	cluster, err := c.checkCluster(ctx, info)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	if err := c.beginHistoryIfOld(ctx, evidence{Progress: info.Metadata}); err != nil {
		return backend.ServerInfo{}, err
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	defer unlock()
	pool, err := c.admitToPool(ctx, info)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	known := c.stored.Load().servers
	i := slices.IndexFunc(known, func(s store.Server) bool { return s.UUID == record.UUID })
	switch {
	case i < 0 && len(known) >= maxServers:
		return backend.ServerInfo{}, fmt.Errorf("%w: the cluster has %d chunkservers: at most %d", backend.ErrNoSpace, len(known), maxServers)
	case i < 0:
		if record.ID, err = c.idFor(ctx, info.ID); err != nil {
			return backend.ServerInfo{}, err
		}
		noteStart(&record, store.Server{}, info.Life)
	case known[i].Forgotten:
		return backend.ServerInfo{}, fmt.Errorf("%w: it is %s, which was forgotten: start it on an empty data directory", backend.ErrNotFound, known[i].ID)
	default:
		old := known[i]
		moved := old.Address != record.Address || old.PeerAddress != record.PeerAddress
		if moved && c.alive(old.ID) {
			return backend.ServerInfo{}, fmt.Errorf("%w: its identity is alive as %s at %s: stop that one, or use a data directory that is no copy", backend.ErrBusy, old.ID, old.Address)
		}
		record.ID, record.Retiring = old.ID, old.Retiring
		if isOlder(old, info.Life) {
			if moved && c.now().Sub(c.start) < c.opts.UnstableAfter {
				return backend.ServerInfo{}, fmt.Errorf("%w: the MDS has just started and does not know yet whether %s is alive at %s", backend.ErrUnreachable, old.ID, old.Address)
			}
			c.log.Warn("the data directory of a chunkserver is older than it was", "chunkserver", uint32(old.ID), "address", record.Address)
			return backend.ServerInfo{ID: old.ID, UUID: old.UUID, Address: record.Address, Older: true}, nil
		}
		noteStart(&record, old, info.Life)
	}
	if i < 0 || known[i] != record {
		if err := c.save(ctx, []store.Server{record}, nil); err != nil {
			return backend.ServerInfo{}, err
		}
		c.log.Info("chunkserver registered", "chunkserver", uint32(record.ID), "address", record.Address, "zone", record.Zone, "pid", record.PID)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if i < 0 {
		c.grown = c.now()
	}
	s := c.seen(record.ID)
	s.draining, s.trouble, s.reach, s.machine = false, "", reach{}, info.Machine
	s.program = version.Printable(info.Program)
	if info.Life != nil && info.Life.AsIs {
		c.forgetReports(record.ID, s)
	}
	c.noteRestart(record.ID, s)
	registered := c.info(record, c.now())
	registered.Cluster, registered.Pool = cluster, pool
	return registered, nil
}

// checkCluster returns the id of this cluster. It refuses a chunkserver of another cluster, whose replicas would be
// mistaken for those of the copysets with the same ids.
func (c *Cluster) checkCluster(ctx context.Context, info backend.ServerInfo) (id string, err error) {
	id, err = store.Read(ctx, c.db, store.ClusterID)
	if err == nil && info.Cluster != "" && info.Cluster != id {
		err = fmt.Errorf("%w: the chunkserver belongs to cluster %.40q, and this is %q, another one or one that has lost its metadata: "+
			"give the MDS its metadata back, from its disk or with `curve-nbd mds rebuild`; for a new cluster, keep this directory and give the chunkserver a new one", backend.ErrInvalid, info.Cluster, id)
	}
	return id, err
}

// idFor returns the id for an unknown server: the next free one, or the one that it had before the metadata were
// restored. Call it with the lock held.
func (c *Cluster) idFor(ctx context.Context, had backend.ServerID) (id backend.ServerID, err error) {
	err = c.db.View(ctx, func(tx store.Txn) error {
		last, err := store.ServerIDs.Last(tx)
		if err != nil {
			return err
		}
		id = backend.ServerID(last + 1)
		restored, err := store.GetRestored(tx)
		if _, taken := serverIndex(c.stored.Load().servers, had); restored != nil && had != 0 && had < id && !taken {
			id = had
		}
		return err
	})
	return id, err
}

// Retire moves the replicas of a chunkserver to others. The chunkserver may be stopped once it holds none. Retire may
// be repeated, and returns ErrNotFound for an unknown server.
func (c *Cluster) Retire(ctx context.Context, id backend.ServerID) error {
	if err := c.usable(ctx); err != nil {
		return fmt.Errorf("retire %s: %w", id, err)
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	s, ok := c.stored.Load().find(id)
	if !ok {
		return fmt.Errorf("retire: %w: no %s", backend.ErrNotFound, id)
	}
	if s.Retiring {
		return nil
	}
	s.Retiring = true
	if err := c.save(ctx, []store.Server{s}, nil); err != nil {
		return fmt.Errorf("retire %s: %w", id, err)
	}
	c.log.Info("chunkserver is retiring", "chunkserver", uint32(id))
	return nil
}

// Servers implements backend.Topology.
func (c *Cluster) Servers(ctx context.Context) ([]backend.ServerInfo, error) {
	if err := c.usable(ctx); err != nil {
		return nil, fmt.Errorf("list chunkservers: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.view()
	if slices.ContainsFunc(v.servers, func(s backend.ServerInfo) bool { return s.State == backend.ServerOffline }) {
		waiting := schedule.Waiting(c.scheduleView(v), c.policy())
		for i := range v.servers {
			v.servers[i].Waits = slices.Contains(waiting, v.servers[i].ID)
		}
	}
	for i, name := range c.machinesOf(v.servers) {
		v.servers[i].Machine = name
		s := &v.servers[i]
		if reported := c.servers[s.ID]; reported != nil {
			s.Program, s.Version, s.Medium = reported.program, reported.version, reported.medium
		} else if s.Silent { // it has not reported to this MDS
			s.Copysets = len(c.stored.Load().on(s.ID))
		}
	}
	return v.servers, nil
}

// isCancelled reports whether err only means that somebody stopped waiting.
func isCancelled(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}
