package copyset

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
	"github.com/opencurve/curve-nbd/backend/copyset/raftgroup"
	"github.com/opencurve/curve-nbd/backend/copyset/raftlog"
	"github.com/opencurve/curve-nbd/backend/internal/latch"
	"github.com/opencurve/curve-nbd/backend/internal/raftnode"
)

// groupLog is what a replica needs of its log. *raftlog.Group implements it.
type groupLog interface {
	raft.LogStore
	raft.StableStore
	raft.MonotonicLogStore
	SetAll(...raftlog.Pair) error
	WaitDurable(index uint64) error
	// Bytes is the size of the entries.
	Bytes() int64
	// LastOld is the newest entry that lies more than bytes back in the log that all copysets share.
	LastOld(bytes int64) uint64
}

// snapLog is the log as raft sees it: see raftgroup.Log.
type snapLog struct {
	groupLog
	snaps *snapshots
}

// GetLog implements raft.LogStore.
func (l snapLog) GetLog(index uint64, entry *raft.Log) error {
	return raftgroup.Log{LogStore: l.groupLog, Snapshot: l.snaps.newest}.GetLog(index, entry)
}

// groupNet is what a replica needs of its links. *raftnet.Group implements it.
type groupNet interface {
	raftnode.Links
	RequireLog(backend.LogPosition)
	LeaseUntil() time.Time
	AwaitLease(ctx context.Context) error
	OnClaim(func(follower backend.ServerID))
	Claim(leader backend.ServerID) error
}

// Replica is this server's member of a copyset.
type Replica struct {
	opts  Options
	store *chunkstore.Store
	log   groupLog
	net   groupNet
	slog  *slog.Logger
	node  *raftnode.Node

	// committedConf is the newest configuration that is applied: it is committed, and durable here.
	committedConf atomic.Pointer[raft.Configuration]
	// confIndex is its entry, if that was applied here.
	confIndex atomic.Uint64

	volumes *volumeTable
	chunks  *chunkSet
	layers  *layerTable
	snaps   *snapshots
	// freed has, for each volume that lost chunks, the last entry that deleted some. The deletion
	// may not be durable in the store until a raft snapshot covers that entry. Only the state
	// machine uses it.
	freed map[backend.VolumeID]uint64
	// foreign are the chunks whose files belong to other volumes. Only the state machine uses it.
	foreign map[backend.ChunkID]struct{}
	prop    proposer
	reads   readers
	repairs repairQueue
	lost    lostChunks
	digests digests
	replay  replay
	// mergeDue: a snapshot was removed since runMerges has looked.
	mergeDue atomic.Bool
	// laterBytes weighs the changes that wait in submitLater.
	laterBytes atomic.Int64

	// lead is this replica's leadership while it is ready to serve, else nil.
	lead atomic.Pointer[leadership]
	// membersMu is held during a change of the members.
	membersMu latch.Mutex

	// applyMu is held while entries are applied, and during a repair.
	applyMu latch.Mutex
	// applied is the last entry whose changes are all in the store, applying the last one of
	// which some may be. ceiling is the last one of which changes may have been copied from other
	// replicas.
	applied, applying, ceiling atomic.Uint64
	// committed is the last entry of which it is noted durably that the group had agreed upon it.
	committed      atomic.Uint64
	appliedChanged raftgroup.Broadcast
	// redo is odd while a wave is repeated. A read is repeated if redo was odd or has changed
	// meanwhile.
	redo atomic.Uint64
	// rewrites counts the chunk files that repairs have begun to make anew.
	rewrites atomic.Uint64
	full     atomic.Bool
	// reported: see FreeAhead.
	reported atomic.Pointer[reportedLeader]
	// logFull: see LogFull, which wakes logFilled.
	logFull   atomic.Bool
	logFilled raftgroup.Broadcast
	// installing: the chunks of a raft snapshot are being pulled. pulled counts the blocks that
	// all such pulls copied.
	installing atomic.Bool
	pulled     atomic.Int64
	trouble    atomic.Pointer[string]
	// incoming is what the last installation was to bring, nil if it has.
	incoming atomic.Pointer[incoming]
	// nextFree is when freeAhead may run again. Guarded by applyMu.
	nextFree time.Time

	failOnce  sync.Once
	failed    atomic.Pointer[error]
	closing   chan struct{}
	closeOnce sync.Once
	closeErr  error
	// ctx ends with the replica, and tasks are its goroutines. taskMu keeps new ones from
	// starting while Close waits for them.
	ctx    context.Context
	stop   context.CancelFunc
	taskMu sync.Mutex
	tasks  sync.WaitGroup
}

// Open starts the replica. It loads the last raft snapshot, replays the log, and joins the group.
func Open(o Options) (*Replica, error) {
	if o.Log == nil || o.Net == nil {
		return nil, fmt.Errorf("%w: a replica needs a log and a net", backend.ErrInvalid)
	}
	return open(o, o.Log, o.Net)
}

func (o *Options) setDefaults() error {
	if o.ID == 0 || o.Self == 0 || o.Store == nil || o.FS == nil || o.Dir == "" || o.Peers == nil {
		return fmt.Errorf("%w: a replica needs ID, Self, Store, FS, Dir and Peers", backend.ErrInvalid)
	}
	if o.Heartbeat == 0 {
		o.Heartbeat = 500 * time.Millisecond
	}
	if o.InFlight == 0 {
		o.InFlight = 4
	}
	if o.InFlight < 1 || o.InFlight > maxInFlight {
		return fmt.Errorf("%w: %d entries in flight: use 1 to %d", backend.ErrInvalid, o.InFlight, maxInFlight)
	}
	if o.TrailingBytes == nil {
		o.TrailingBytes = func() int64 { return 16 << 20 }
	}
	if o.TrailingWithin == nil {
		o.TrailingWithin = func() int64 { return math.MaxInt64 }
	}
	if o.LeaderChanged == nil {
		o.LeaderChanged = func(backend.CopysetID, backend.ServerID, uint64) {}
	}
	if o.Claimed == nil {
		o.Claimed = func(backend.CopysetID, backend.ServerID) {}
	}
	if o.Failed == nil {
		o.Failed = func(backend.CopysetID, error) {}
	}
	if o.Mended == nil {
		o.Mended = func() {}
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	o.Logger = o.Logger.With("copyset", uint32(o.ID))
	return nil
}

func open(o Options, log groupLog, net groupNet) (*Replica, error) {
	if err := o.setDefaults(); err != nil {
		return nil, err
	}
	r := &Replica{
		opts: o, store: o.Store, log: log, net: net, slog: o.Logger,
		volumes: newVolumeTable(), chunks: newChunkSet(), layers: newLayerTable(), freed: make(map[backend.VolumeID]uint64),
		foreign: make(map[backend.ChunkID]struct{}), closing: make(chan struct{}),
	}
	r.ctx, r.stop = context.WithCancel(context.Background())
	r.prop.init(rand.Uint64(), o.InFlight, r.propose)
	r.reads.init()
	r.repairs.init()
	if err := r.restoreLocal(); err != nil {
		return nil, fmt.Errorf("open %v: %w", o.ID, err)
	}
	r.log = snapLog{groupLog: log, snaps: r.snaps}
	r.node = raftnode.New(r.nodeOptions(log))
	r.loadCommitted()
	net.OnClaim(func(follower backend.ServerID) { o.Claimed(o.ID, follower) })
	if err := r.startRaft(); err != nil {
		return nil, fmt.Errorf("open %v: %w", o.ID, err)
	}
	r.tasks.Go(r.runReads)
	r.tasks.Go(r.runRepairs)
	r.tasks.Go(r.runConfirm)
	r.tasks.Go(r.runCommitted)
	r.tasks.Go(r.runMerges)
	return r, nil
}

// restoreLocal loads the newest raft snapshot, and drops the log if it does not continue it.
func (r *Replica) restoreLocal() error {
	var st *state
	var err error
	if r.snaps, st, err = openSnapshots(r.opts.FS, r.opts.Dir, r.opts.ID, r.slog); err != nil {
		return err
	}
	if err := r.loadRepairMarks(); err != nil {
		return err
	}
	first, err := r.log.FirstIndex()
	if err != nil {
		return err
	}
	if err := r.checkUnreadable(first); err != nil {
		return err
	}
	if st == nil {
		return nil
	}
	r.loadCommittedConf()
	r.volumes, r.chunks = st.volumes, st.chunks
	r.layers.replace(st.layers)
	r.applied.Store(st.applied)
	r.applying.Store(st.applied)
	r.ceiling.Store(st.ceiling)
	dropped, err := raftgroup.Align(r.log, r.snaps.newest())
	if err != nil {
		return err
	}
	if dropped {
		r.slog.Info("dropped the log, which ended before the raft snapshot", "first", first, "snapshot", st.applied)
	}
	return r.expectChunks()
}

// checkUnreadable refuses to open the replica if an unreadable raft snapshot had data that is
// nowhere else. That is not so if a power cut interrupted the writing: then the snapshot before is
// there, or the log begins with the first entry, or the leader sends the snapshot again.
func (r *Replica) checkUnreadable(first uint64) error {
	from := uint64(0)
	if m := r.snaps.newest(); m != nil {
		from = m.Index
	}
	if cut := storedNumber(r.log, cutKey); first == 0 && cut != 0 {
		first = cut + 1
	}
	if first > from+1 {
		return fmt.Errorf("%w: the log begins at entry %d, the newest readable raft snapshot is of entry %d: the entries between are lost (%v)",
			backend.ErrChecksum, first, from, r.snaps.unreadable)
	}
	if r.snaps.unreadable != nil && from == 0 && first == 0 && !r.snaps.leftover {
		return fmt.Errorf("the only raft snapshot: %w", r.snaps.unreadable)
	}
	return nil
}

// Submit serves op if this replica leads. op completes at op.Done with its outcome, or with
// ErrNotLeader (a *backend.NotLeaderError, which may name the leader), ErrOutcomeUnknown,
// ErrOverload or ErrNoSpace. Submit never blocks. It copies the Data of a change before it
// returns.
func (r *Replica) Submit(op *backend.Op) {
	l := r.lead.Load()
	if l == nil {
		finish(op, r.notLeader())
		return
	}
	if err := cmp.Or(op.Check(), checkAddress(op)); err != nil {
		finish(op, err)
		return
	}
	if op.Epoch == deletedEpoch {
		finish(op, fmt.Errorf("%w: epoch %d is reserved for deleted volumes", backend.ErrInvalid, op.Epoch))
		return
	}
	switch {
	case op.Kind == backend.OpRead:
		r.submitRead(op)
	case op.Kind == backend.OpFlush || op.Len == 0:
		r.submitBarrier(op)
	default:
		r.submitChange(op)
	}
}

func finish(op *backend.Op, err error) {
	op.Err = err
	if op.Done != nil {
		op.Done.OpDone(op)
	}
}

func (r *Replica) notLeader() error {
	leader, term := r.node.Leader()
	if leader == r.opts.Self {
		leader = 0 // this replica is not ready to serve yet, or no longer
	}
	if leader == 0 && r.logFull.Load() {
		return r.errLogFull() // nobody will serve
	}
	return &backend.NotLeaderError{Copyset: r.opts.ID, Leader: leader, Term: term}
}

func (r *Replica) staleEpoch(volume backend.VolumeID, epoch backend.Epoch) error {
	seen := r.volumes.epochOf(volume)
	if seen == deletedEpoch || isSnapshot(volume) {
		return fmt.Errorf("%w: %v is deleted", backend.ErrStaleEpoch, volume)
	}
	return fmt.Errorf("%w: %v is at epoch %d, the operation at %d", backend.ErrStaleEpoch, volume, seen, epoch)
}

// fail stops the replica for good: it applies and acknowledges nothing until it is opened again.
// It still votes and stores entries, so that the group keeps its majority.
func (r *Replica) fail(err error) {
	r.failOnce.Do(func() {
		r.failed.Store(&err)
		r.slog.Error("replica failed: nothing is applied until a restart", "err", err)
		r.spawn(func() {
			r.opts.Failed(r.opts.ID, err)
			r.node.StepDown()
		})
	})
}

// spawn starts a goroutine of the replica. It returns false if the replica is closing.
func (r *Replica) spawn(task func()) bool {
	r.taskMu.Lock()
	defer r.taskMu.Unlock()
	select {
	case <-r.closing:
		return false
	default:
	}
	r.tasks.Go(task)
	return true
}

func (r *Replica) failure() error {
	if p := r.failed.Load(); p != nil {
		return fmt.Errorf("%v has failed: %w", r.opts.ID, *p)
	}
	return nil
}

// Applied returns the last entry whose changes are all in the chunks.
func (r *Replica) Applied() uint64 { return r.applied.Load() }

// Pulled counts the blocks that were copied from other replicas to catch up.
func (r *Replica) Pulled() int64 { return r.pulled.Load() }

// Full sets whether this disk, or too many of the others, are too full for changes. If so, a leader
// refuses them with ErrNoSpace, except those that free space.
func (r *Replica) Full(full bool) { r.full.Store(full) }

// Close stops the replica. Operations in flight complete with ErrOutcomeUnknown.
func (r *Replica) Close() error {
	r.closeOnce.Do(func() {
		r.taskMu.Lock()
		close(r.closing)
		r.taskMu.Unlock()
		r.stop()
		r.lead.Store(nil)
		r.prop.close(errClosing, r.notLeader())
		r.closeErr = r.node.Close()
		r.tasks.Wait()
		r.reads.close()
	})
	return r.closeErr
}

var errClosing = fmt.Errorf("%w: the replica is closing", backend.ErrOutcomeUnknown)
