package copyset

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/copyset/journal"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// groupNet is what a replica needs of its links. *raftnet.Group implements it.
type groupNet interface {
	raftnode.Links
	LeaseUntil() time.Time
	AwaitLease(ctx context.Context) error
	AfterConfirmation(raftnet.Confirmer)
	Confirm(ctx context.Context) error
	Voter() (backend.ServerID, uint64)
	Accepts(backend.Voter) bool
	OnClaim(func(follower backend.ServerID))
	Claim(leader backend.ServerID) error
}

// Replica is this server's member of a copyset. It wires the parts together, and has no state of its own.
type Replica struct {
	nodeHolder
	*core
	storage  *raftStorage
	members  *membership
	prop     *proposer
	writes   *writer
	reads    *reader
	replay   *replay
	space    *reclaimer
	repairs  *repairer
	verifier *verifier
	files    *fileCheck
	installs *installer
	scrubs   *scrubber
	merges   *merger
	fsm      *fsm

	closeOnce sync.Once
	closeErr  error
}

// Open starts the replica. It loads the last raft snapshot, replays the log, and joins the group.
func Open(o Options) (*Replica, error) {
	if o.Log == nil || o.Net == nil {
		return nil, fmt.Errorf("%w: a replica needs a log and a net", backend.ErrInvalid)
	}
	o.Log.SetPayloads(payloadParts)
	return open(o, o.Log, o.Net)
}

// newReplica makes the parts, each from those above it. It starts nothing.
func newReplica(o Options, log groupLog, net groupNet) *Replica {
	c := &core{opts: o, slog: o.Logger, store: o.Store, net: net, state: state.NewMachine(o.ID, o.Unfenced)}
	c.times = timing.Scale(o.TimeScale).Copyset()
	c.times.Heartbeat = o.Heartbeat
	c.journal = journal.New(c.state.Chunks)
	c.ctx, c.stop = context.WithCancel(context.Background())
	c.gate.wake, c.gate.floors = make(chan struct{}, 1), make(map[backend.ChunkID]uint64)
	c.copyset, c.logger, c.onFailure = o.ID, o.Logger, func(err error) {
		c.spawn(func() {
			o.Failed(o.ID, err)
			c.node.StepDown()
		})
	}
	r := &Replica{core: c, storage: &raftStorage{core: c, log: log}}
	r.prop = &proposer{core: c, origin: rand.Uint64(), delays: make(map[backend.VolumeID]delay)}
	r.members = &membership{core: c, storage: r.storage, prop: r.prop}
	r.replay = &replay{core: c, storage: r.storage}
	r.space = &reclaimer{core: c, storage: r.storage, foreign: make(map[backend.ChunkID]struct{})}
	r.repairs = &repairer{core: c, prop: r.prop, replay: r.replay, space: r.space, withLosses: make(map[backend.ChunkID]bool)}
	r.repairs.jobs, r.repairs.wake = make(map[backend.ChunkID]*repairJob), make(chan struct{}, 1)
	r.verifier = &verifier{core: c, prop: r.prop, replay: r.replay, repairs: r.repairs}
	r.installs = &installer{core: c, storage: r.storage, repairs: r.repairs, space: r.space, timeout: pullTimeout.First}
	r.files = &fileCheck{core: c, repairs: r.repairs, verifier: r.verifier}
	r.scrubs = &scrubber{core: c, prop: r.prop, replay: r.replay, repairs: r.repairs, verifier: r.verifier}
	r.reads = &reader{core: c, prop: r.prop, repairs: r.repairs, verifier: r.verifier, fences: make(map[backend.VolumeID]backend.Epoch)}
	r.merges = &merger{core: c, prop: r.prop, reads: r.reads}
	r.writes = &writer{core: c, members: r.members, prop: r.prop, reads: r.reads, merges: r.merges}
	r.fsm = &fsm{
		core: c, storage: r.storage, members: r.members, prop: r.prop, replay: r.replay,
		repairs: r.repairs, space: r.space, installs: r.installs, scrubs: r.scrubs,
	}
	return r
}

func open(o Options, log groupLog, net groupNet) (*Replica, error) {
	if err := o.setDefaults(); err != nil {
		return nil, err
	}
	r := newReplica(o, log, net)
	if err := r.restoreLocal(); err != nil {
		return nil, fmt.Errorf("open %v: %w", o.ID, err)
	}
	r.storage.log = snapLog{groupLog: log, snaps: r.storage.snaps}
	r.node = raftnode.New(r.nodeOptions(log))
	r.nodeHolder = raftnode.Hold(r.node)
	r.storage.loadCommitted()
	net.OnClaim(r.node.Claimed)
	if err := r.startRaft(); err != nil {
		return nil, fmt.Errorf("open %v: %w", o.ID, err)
	}
	r.tasks.Go(r.reads.run)
	r.tasks.Go(r.repairs.run)
	r.tasks.Go(r.verifier.run)
	r.tasks.Go(r.storage.runCommitted)
	r.tasks.Go(r.storage.pruneJournal)
	r.tasks.Go(r.merges.run)
	r.files.start(r.state.Chunks.Ids())
	return r, nil
}

// restoreLocal loads the newest raft snapshot, and drops the log if it does not continue it.
func (r *Replica) restoreLocal() error {
	var st *state.State
	var err error
	if r.storage.snaps, st, err = openSnapshots(r.opts.FS, r.opts.Dir, r.opts.ID, r.slog); err != nil {
		return err
	}
	if err := r.repairs.loadRepairMarks(); err != nil {
		return err
	}
	first, err := r.storage.log.FirstIndex()
	if err != nil {
		return err
	}
	if err := r.storage.checkUnreadable(first); err != nil {
		return err
	}
	if err := r.storage.dropDamaged(); err != nil {
		return err
	}
	if index, pending := r.storage.snaps.pending(); pending {
		r.installingUpTo.Store(index)
	}
	if st == nil {
		return r.replay.expectChunks()
	}
	r.state.Load(st)
	r.storage.loadJournal(st.Applied)
	r.loaded(st.Applied, r.storage.snaps.newest().Term)
	r.applying.Store(st.Applied)
	r.ceiling.Store(st.Ceiling)
	dropped, err := raftnode.Align(r.storage.log, r.storage.snaps.newest())
	if err != nil {
		return err
	}
	if dropped {
		r.slog.Info("dropped the log, which ended before the raft snapshot", "first", first, "snapshot", st.Applied)
	}
	return r.replay.expectChunks()
}

// Submit serves op if this replica leads, or if it is a read for a follower. op completes at op.Done with its outcome, or
// with ErrNotLeader (a *backend.NotLeaderError, which may name the leader), ErrOutcomeUnknown, ErrOverload or ErrNoSpace.
// Submit never blocks. Before it returns, it copies the Data of a change, or takes over its buffer of package bulk.
func (r *Replica) Submit(op *backend.Op) {
	if r.lead.Load() == nil && (op.Kind != backend.OpRead || op.After.IsZero()) {
		finish(op, r.notLeader())
		return
	}
	if err := cmp.Or(op.Check(), state.CheckAddress(op)); err != nil {
		finish(op, err)
		return
	}
	if op.Epoch == state.DeletedEpoch {
		finish(op, fmt.Errorf("%w: epoch %d is reserved for deleted volumes", backend.ErrInvalid, op.Epoch))
		return
	}
	switch {
	case op.Kind == backend.OpRead:
		r.reads.submit(op)
	case op.Kind == backend.OpFlush || op.Len == 0:
		r.writes.submitBarrier(op)
	default:
		r.writes.submitChange(op)
	}
}

func finish(op *backend.Op, err error) {
	op.Err = err
	if op.Done != nil {
		op.Done.OpDone(op)
	}
}

// Applied returns the last entry whose changes are all in the chunks.
func (r *Replica) Applied() uint64 { return r.applied.Load() }

// Pulled counts the blocks that were copied from other replicas to catch up.
func (r *Replica) Pulled() int64 { return r.installs.pulled.Load() }

// Full sets whether this disk, or the disks of too many other replicas, are too full for changes. If so, a leader
// refuses changes with ErrNoSpace, except those that free space.
func (r *Replica) Full(full bool) { r.writes.full.Store(full) }

// Stuck returns how long a leader's pending changes have waited without any of them being committed. It is 0 on a
// follower.
func (r *Replica) Stuck() time.Duration { return r.prop.stuck() }

// Digest returns the checksums of the blocks of a chunk, 0 for zeros, as they were after the entry with that tag. It
// waits until the replica has applied minApplied. It returns ErrNotFound if the replica does not have that digest.
func (r *Replica) Digest(ctx context.Context, tag, minApplied uint64) ([]uint32, error) {
	return r.scrubs.digest(ctx, tag, minApplied)
}

// Mend replaces blocks by those of other replicas.
func (r *Replica) Mend(ctx context.Context, req MendRequest) error { return r.repairs.mend(ctx, req) }

// History returns this replica's own history, whether it leads or not.
func (r *Replica) History() (History, error) {
	h, err := r.storage.history()
	h.Snapshot = r.storage.snaps.newestIndex()
	return h, err
}

// TransferLeadership makes a voter the leader, and returns when it leads. 0 chooses the voter
// whose log is most up to date. A follower can only get the leadership itself: it asks the leader.
func (r *Replica) TransferLeadership(ctx context.Context, to backend.ServerID) error {
	return r.members.transfer(ctx, to)
}

// Reconcile takes the raft configuration one step towards want. It first removes the members in rebuild. Then it adds
// missing members as learners, and promotes them when they have caught up. Then it removes members that are not wanted,
// itself last, after a transfer; unwanted voters that do not answer are removed before a learner is promoted. done says
// that nothing is left to do. Only the leader does anything.
func (r *Replica) Reconcile(ctx context.Context, want, rebuild []backend.ServerID) (done bool, err error) {
	return r.members.reconcile(ctx, want, rebuild)
}

// FreeAhead makes a follower delete the chunks that its leader no longer has. Call it regularly while the log has no
// space for the entries that say so. It does not block.
//
// A stalled log cannot store a new term, so raft does not learn of a new leader. In that case, pass the server that
// says that it leads. Otherwise pass 0.
func (r *Replica) FreeAhead(leader backend.ServerID) { r.space.freeSoon(leader) }

// ChunkIDs lists the chunks and layers of the copyset, with those that an unfinished installation has pulled.
func (r *Replica) ChunkIDs() []backend.ChunkID { return r.chunkIDs() }

// Try serves a read if that needs no waiting. Otherwise it returns false and does nothing.
func (r *Replica) Try(op *backend.Op) bool {
	if op.Voter.Server == r.opts.Self {
		return op.Len == 0 && r.net.Accepts(op.Voter)
	}
	return !r.reads.needsConfirmation(op) && r.reads.try(op)
}

// Scrub reads and verifies every chunk, and repairs damaged ones from peers. pace is called with the number of
// bytes after each small step, nil for no bound.
func (r *Replica) Scrub(ctx context.Context, pace func(bytes int64) error) (ScrubResult, error) {
	return r.scrubs.scrub(ctx, pace)
}

// Compare finds blocks that match their checksums, but differ between replicas. That results from a write that a disk
// has dropped, or from corruption that release 1 mistook for a write. For each chunk, an entry makes all replicas
// record its checksums at the same index. The majority wins for each block, and the others copy it. If all replicas
// differ, Compare reports damage and changes nothing. It skips chunks with unverified blocks.
//
// Only the leader can compare. pace is as for Scrub.
func (r *Replica) Compare(ctx context.Context, pace func(bytes int64) error) (ScrubResult, error) {
	return r.scrubs.compare(ctx, pace)
}

// Snapshot takes a raft snapshot: it syncs the chunks and drops the older entries of the log. It returns ErrBusy while
// the replica installs its leader's raft snapshot, which may take hours, or waits for space or a repair.
func (r *Replica) Snapshot() error {
	if err := r.failure(); err != nil {
		return err
	}
	if r.installing.Load() && r.incoming.Load() != nil {
		return fmt.Errorf("%w: %v is catching up", backend.ErrBusy, r.opts.ID)
	}
	return r.storage.snapshot()
}

// LogFull sets whether the group cannot commit anything, because a disk that it needs for a majority has no space for
// the log. Every request that needs an entry then fails with ErrNoSpace instead of waiting. That includes reads after a
// failover or a new open, which could be stale without an entry.
func (r *Replica) LogFull(full bool) {
	if r.logFull.Swap(full) != full && full {
		r.gate.recheck()
		r.logFilled.Wake()
	}
}

// Close stops the replica. Operations in flight complete with ErrOutcomeUnknown.
func (r *Replica) Close() error {
	r.closeOnce.Do(func() {
		r.tasks.End(r.stop)
		r.lead.Store(nil)
		r.prop.close(errClosing, r.notLeader())
		r.closeErr = r.node.Close()
		r.tasks.Wait()
		r.reads.close()
	})
	return r.closeErr
}

type nodeHolder = raftnode.Holder
