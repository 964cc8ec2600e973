package copyset

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset/journal"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// core is the state that all parts of a replica share. It refers to none of the parts. The fields from opts to net are
// set by Open, and not replaced afterwards.
type core struct {
	lifetime
	health
	progress
	opts  Options
	times timing.Raft
	slog  *slog.Logger
	store *chunkstore.Store
	state *state.Machine
	gate  readGate
	node  *raftnode.Node
	net   groupNet
	// lead is this replica's leadership while it is ready to serve, else nil.
	lead atomic.Pointer[leadership]
	// logFull is set by Replica.LogFull, which then wakes logFilled.
	logFull   atomic.Bool
	logFilled waits.Broadcast
	// journal serves the catch-up of other replicas, and resync the catch-up of this replica.
	journal *journal.Journal
	resync  resync
	silent  silentPeers
}

func (c *core) notLeader() error {
	leader, term := c.node.Leader()
	if leader == c.opts.Self {
		leader = 0 // this replica is not ready to serve yet, or no longer
	}
	if leader == 0 && c.logFull.Load() {
		return c.errLogFull() // no leader can be elected
	}
	return &backend.NotLeaderError{Copyset: c.opts.ID, Leader: leader, Term: term}
}

func (c *core) errLogFull() error {
	return fmt.Errorf("%w: %v has no majority with space for its log: start its chunkservers that are away, or enlarge the full disks",
		backend.ErrNoSpace, c.opts.ID)
}

// others returns the servers to ask for blocks, the leader first.
func (c *core) others() []backend.ServerID {
	voters, learners := c.node.Members()
	leader, _ := c.node.Leader()
	var list []backend.ServerID
	if leader != 0 && leader != c.opts.Self {
		list = append(list, leader)
	}
	for _, id := range append(voters, learners...) {
		if id != c.opts.Self && id != leader {
			list = append(list, id)
		}
	}
	return list
}

func (c *core) throttle(ctx context.Context) error {
	if c.opts.Throttle == nil {
		return ctx.Err()
	}
	return c.opts.Throttle.WaitN(ctx, BlockBytes)
}

// flush makes the chunks of volumes durable.
func (c *core) flush(volumes []backend.VolumeID) error {
	for _, id := range volumes {
		if err := c.do(&backend.Op{Kind: backend.OpFlush, Volume: id, Epoch: state.StoreEpoch}); err != nil {
			return err
		}
	}
	return nil
}

// do runs an operation on the store and waits for it.
func (c *core) do(op *backend.Op) error {
	if c.store.Try(op) {
		return op.Err
	}
	return c.doQueued(op)
}

// doQueued is do without Try, so that the store sends a large write to the disk at once.
func (c *core) doQueued(op *backend.Op) error {
	done := make(waits.Done[backend.Op], 1)
	op.Done = done
	c.store.Submit(op)
	<-done
	return op.Err
}

// chunkIDs implements Replica.ChunkIDs.
func (c *core) chunkIDs() []backend.ChunkID {
	incoming := c.incoming.Load()
	ids := c.state.Chunks.Ids()
	if incoming == nil {
		return ids
	}
	for id := range incoming.chunks {
		if _, exists := c.store.Age(id); exists {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// infoOf describes a chunk that chunkIDs has listed. Caller holds applyMu.
func (c *core) infoOf(id backend.ChunkID) state.ChunkInfo {
	info, known := c.state.Chunks.Get(id)
	if incoming := c.incoming.Load(); !known && incoming != nil {
		return incoming.chunks[id]
	}
	return info
}

func (c *core) afterApply() {
	c.appliedChanged.Wake()
	if c.gate.floored() {
		c.gate.recheck()
	}
}

// awaitApplied waits until the replica has applied index.
func (c *core) awaitApplied(ctx context.Context, index uint64) error {
	for {
		changed := c.appliedChanged.Wait()
		if c.applied.Load() >= index {
			return nil
		}
		if err := c.failure(); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("%v has applied %d, not yet %d: %w", c.opts.Self, c.applied.Load(), index, ctx.Err())
		case <-c.ctx.Done():
			return errClosing
		}
	}
}

// progress says which entries the chunks contain.
type progress struct {
	// applyMu is held by every part that changes chunks: the state machine, a repair, or an installation.
	applyMu waits.Mutex
	// applied is the last entry whose changes are all in the store. applying is the last entry of which some changes
	// may be in the store. ceiling is the last entry whose changes may have been copied from other replicas.
	applied, applying, ceiling atomic.Uint64
	appliedChanged             waits.Broadcast
	// appliedTerm is the term of applied. changed is at most applied, and only barriers were applied after it. Followers
	// learn of a commit with the next entry, so they reach changed sooner than applied.
	appliedTerm, changed atomic.Uint64
	// installingUpTo is the last entry of the newest raft snapshot whose installation has begun to change files.
	installingUpTo atomic.Uint64
	// installing is true while the chunks of a raft snapshot are pulled.
	installing atomic.Bool
	// incoming is the raft snapshot of an installation that is running or was interrupted, and otherwise nil.
	incoming atomic.Pointer[incoming]
}

// loaded notes that the state is that of a raft snapshot.
func (p *progress) loaded(applied, term uint64) {
	p.applied.Store(applied)
	p.changed.Store(applied)
	p.appliedTerm.Store(term)
}

// upTo returns the newest entry that a block of the replica may be from.
func (p *progress) upTo() uint64 { return max(p.applying.Load(), p.ceiling.Load()) }

// raise sets a to v if that is more.
func raise(a *atomic.Uint64, v uint64) {
	for old := a.Load(); old < v && !a.CompareAndSwap(old, v); old = a.Load() {
	}
}

// health records why a replica does not apply entries: a failure, which is permanent, or trouble, which is temporary.
type health struct {
	copyset backend.CopysetID
	logger  *slog.Logger
	// onFailure is called at the first failure. It must not block.
	onFailure func(error)
	failed    atomic.Pointer[error]
	trouble   atomic.Pointer[problem.Problem]
}

// fail stops the replica: it applies and acknowledges nothing until it is opened again. It still votes and stores
// entries, so that the group keeps its quorum.
func (h *health) fail(err error) {
	if h.failed.CompareAndSwap(nil, &err) {
		h.logger.Error("replica failed: nothing is applied until a restart", "err", err)
		h.onFailure(err)
	}
}

func (h *health) failure() error {
	if p := h.failed.Load(); p != nil {
		return fmt.Errorf("%v has failed: %w", h.copyset, *p)
	}
	return nil
}

// setTrouble reports what keeps the replica from applying entries for now.
func (h *health) setTrouble(kind problem.Kind, format string, args ...any) {
	p := problem.New(kind, problem.Subject{}, format, args...)
	if old := h.trouble.Swap(&p); old == nil || *old != p {
		h.logger.Warn("in trouble", "what", p.What)
	}
}

// endTrouble reports that the replica applies entries again.
func (h *health) endTrouble() {
	if h.trouble.Load() != nil && h.trouble.Swap(nil) != nil {
		h.logger.Info("trouble is over")
	}
}

// lifetime owns the goroutines of a replica.
type lifetime struct {
	// ctx ends when the replica closes.
	ctx   context.Context
	stop  context.CancelFunc
	tasks waits.Group
}

var errClosing = fmt.Errorf("%w: the replica is closing", backend.ErrOutcomeUnknown)

// spawn starts a goroutine of the replica. It returns false if the replica is closing.
func (l *lifetime) spawn(task func()) bool { return l.tasks.Start(l.ctx, task) }

// sleep returns errClosing if the replica closes meanwhile.
func (l *lifetime) sleep(d time.Duration) error {
	if !waits.Sleep(l.ctx, d) {
		return errClosing
	}
	return nil
}
