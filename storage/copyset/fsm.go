package copyset

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

var ownLogApplied = planted.MarkRare("catch-up: the replica first applies its own log")

// fsm is raft's state machine. It lets the replicated state decide what each entry writes, carries these writes out in
// the chunk store, and answers the proposals. Its methods run on one goroutine.
type fsm struct {
	*core
	storage  *raftStorage
	members  *membership
	prop     *proposer
	replay   *replay
	repairs  *repairer
	space    *reclaimer
	installs *installer
	scrubs   *scrubber
	// aheadOfRaft says that applyOwnLog has applied entries which raft has not delivered yet. ApplyBatch skips them.
	aheadOfRaft bool
}

var _ raft.BatchingFSM = (*fsm)(nil)

// Apply implements raft.FSM.
func (f *fsm) Apply(log *raft.Log) any { return f.ApplyBatch([]*raft.Log{log})[0] }

// ApplyBatch implements raft.BatchingFSM. It answers the operations of an entry itself, so raft
// gets no responses.
func (f *fsm) ApplyBatch(logs []*raft.Log) []any {
	responses := make([]any, len(logs))
	if f.failed.Load() != nil {
		return responses
	}
	last := logs[len(logs)-1].Index
	// The others may commit an entry before our own copy is durable. Neither the chunks nor an
	// acknowledgement may be ahead of our log.
	if err := f.storage.log.WaitDurable(last); err != nil {
		f.fail(fmt.Errorf("raft log: %w", err))
		return responses
	}
	f.applyMu.Lock() // not earlier: the log may be waiting for space, and FreeAhead needs applyMu to free it
	defer f.applyMu.Unlock()
	if f.aheadOfRaft {
		applied := f.applied.Load()
		f.aheadOfRaft = last < applied
		logs = slices.DeleteFunc(slices.Clone(logs), func(log *raft.Log) bool { return log.Index <= applied })
	}
	f.apply(logs)
	return responses
}

// apply applies committed entries, unless the replica has failed. Caller holds applyMu.
func (f *fsm) apply(logs []*raft.Log) {
	if len(logs) == 0 || f.failed.Load() != nil {
		return
	}
	w := waves.Get().(*wave)
	f.applying.Store(logs[len(logs)-1].Index)
	if err := f.applyLogs(w, logs); err != nil {
		f.abandon(w, err)
	}
	f.releasePayloads(w)
	w.reset()
	waves.Put(w)
	f.afterApply()
}

// applyOwnLog applies the entries up to upTo that this replica's log shares with the leader's history. It runs before
// the leader's raft snapshot is installed, because after a restart raft would skip these entries. Otherwise the
// replica would copy from its peers every block changed since its own last raft snapshot, even those that its own log
// has. applyOwnLog stops at an entry that it cannot read. Caller holds applyMu.
func (f *fsm) applyOwnLog(ctx context.Context, leader History, upTo uint64) {
	for index := f.applied.Load() + 1; index <= upTo && ctx.Err() == nil && f.failed.Load() == nil; index++ {
		entry := new(raft.Log)
		if f.storage.log.GetLog(index, entry) != nil || !leader.proves(Entry{index, entry.Term}) || f.storage.log.WaitDurable(index) != nil {
			return
		}
		if entry.Type == raft.LogCommand || entry.Type == raft.LogConfiguration {
			ownLogApplied.Reached()
			f.aheadOfRaft = true
			f.apply([]*raft.Log{entry})
		}
	}
}

// applyLogs applies entries in waves of a bounded number of operations.
func (f *fsm) applyLogs(w *wave, logs []*raft.Log) error {
	for _, log := range logs {
		switch log.Type {
		case raft.LogConfiguration:
			conf := raft.DecodeConfiguration(log.Data)
			f.members.committedConf.Store(&conf)
			f.members.confIndex.Store(log.Index)
		case raft.LogCommand:
			w.entry = log.Index
			if err := f.gather(w, log); err != nil {
				return fmt.Errorf("entry %d: %w", log.Index, err)
			}
			f.record(w)
		}
		w.last, w.term = log.Index, log.Term
		if w.Full() {
			if err := f.finishWave(w); err != nil {
				return err
			}
		}
	}
	return f.finishWave(w)
}

// gather decodes an entry, lets the replicated state decide what it changes, and adds the changes to the wave.
func (f *fsm) gather(w *wave, log *raft.Log) error {
	c, err := state.DecodeCommand(log.Data)
	if err != nil && len(log.Data) > 0 && log.Data[0] > state.CommandVersion {
		return err // an entry of a newer format stops the replica until its server is upgraded
	}
	if err != nil {
		// The entry is malformed. Every replica has the same bytes, so all ignore it alike.
		f.slog.Error("an entry of the log makes no sense and has no effect", "entry", log.Index, "err", err)
		return nil
	}
	if c.Kind != state.KindBarrier {
		w.changed = log.Index
	}
	p := f.prop.committed(&c)
	if p != nil {
		w.answers = append(w.answers, answer{p: p})
	}
	outcome, err := f.gatherCommand(w, log, &c, p)
	if p != nil {
		w.answers[len(w.answers)-1].err = outcome
	}
	return err
}

// gatherCommand adds a command of any kind to the wave. outcome is for the command's proposer. After an err, the
// replica cannot go on.
func (f *fsm) gatherCommand(w *wave, log *raft.Log, c *state.Command, p *proposal) (outcome, err error) {
	switch c.Kind {
	case state.KindBatch:
		err = f.gatherBatch(w, log, c, p)
	case state.KindDigest:
		if err = f.runWave(w); err == nil {
			tag, chunk := c.Digest()
			f.scrubs.takeDigest(log.Index, tag, chunk)
		}
	case state.KindBarrier:
	default:
		outcome, err = f.state.Apply(&w.Writes, log.Index, c, func() error { return f.runWave(w) })
	}
	if c.Kind == state.KindGraft && outcome == nil && err == nil { // state.Apply has put the graft's write in slot w.N-1
		g, _ := c.Graft()
		if p != nil {
			w.answers[len(w.answers)-1].graft = g.Chunk.ID
		}
		if placed := f.holdPayload(w, log).ExtentOf(len(log.Data)-len(g.Data), g.Off, int64(len(g.Data))); placed.Count > 0 {
			w.placed = append(w.placed, placedSlot{w.N - 1, placed})
		}
	}
	return outcome, err
}

// gatherBatch adds the changes of a batch to the wave. After a failure, the replica cannot go on.
func (f *fsm) gatherBatch(w *wave, log *raft.Log, c *state.Command, p *proposal) (failure error) {
	rest, payload := c.Body, f.holdPayload(w, log)
	for i := range c.Count {
		op := &w.Ops[w.N+1] // Admit may need slot w.N for an operation that empties the chunk first
		rest, _ = state.DecodeOp(rest, op)
		if failure == nil && f.state.EndsEpoch(&w.Writes, op.Volume, op.Epoch) {
			decoded := *op
			failure = f.runWave(w)
			op = &w.Ops[w.N+1]
			*op = decoded
		}
		had, placed := w.N, payload.ExtentOf(dataIndex(log.Data, rest, op), op.Off, int64(len(op.Data)))
		err := failure
		if err == nil {
			err = f.state.Admit(&w.Writes, op)
		}
		if placed.Count > 0 && w.N > had {
			w.placed = append(w.placed, placedSlot{w.N - 1, placed})
		}
		if p != nil {
			slot := -1
			if w.N > had {
				slot = w.N - 1
			}
			w.outcomes = append(w.outcomes, outcome{op: p.ops[i], err: err, slot: slot})
		}
	}
	return failure
}

// record gives the journal the changes that the present entry has added to the wave.
func (f *fsm) record(w *wave) {
	f.journal.Record(w.entry, w.Ops[w.journaled:w.N])
	w.journaled = w.N
}

// finishWave writes the changes of the wave, advances the applied index, and answers the operations.
func (f *fsm) finishWave(w *wave) error {
	if err := f.runWave(w); err != nil {
		return err
	}
	if w.last > f.applied.Load() {
		f.applied.Store(w.last)
		f.appliedTerm.Store(w.term)
		raise(&f.changed, w.changed)
	}
	w.answer(f.prop, nil)
	return nil
}

// runWave writes the changes of the wave to the store, and retries until all succeed. It always repeats the whole wave,
// in order: repeating only a failed change could overwrite a later one of the same blocks. Reads do not see the states
// in between (see readGate).
func (f *fsm) runWave(w *wave) error {
	f.record(w)
	f.resync.replayed(f.applied.Load(), w.Ops[:w.N])
	for again := false; w.N > 0; again = true {
		if again {
			f.gate.redo.Add(1)
		}
		w.write(f.store)
		if again {
			f.gate.redo.Add(1)
			f.gate.recheck()
		}
		retry, err := f.handleFailures(w)
		if err != nil {
			return err
		}
		if retry {
			continue
		}
		if err := f.noteReplayed(w); err != nil {
			return err
		}
		w.clearWritten()
	}
	f.state.Publish(&w.Writes)
	f.endTrouble()
	return nil
}

// noteReplayed reports the changes of a wave to the store if they are replayed after a restart. A crash may have
// interrupted them, so a checksum mismatch in their blocks need not be damage. The rules in poll.go use this to decide
// which copy of such a block to trust.
func (f *fsm) noteReplayed(w *wave) error {
	if f.applied.Load() >= f.replay.last {
		return nil
	}
	for i := range w.N {
		if err := f.store.NoteWrite(context.WithoutCancel(f.ctx), &w.Ops[i]); err != nil && !repairable(err) {
			return fmt.Errorf("note a change of %v: %w", w.Ops[i].Chunk.ID, err)
		}
	}
	return nil
}

// handleFailures handles the failed changes of a wave: it waits for space, or repairs the chunk. It refuses a change if
// a file of another volume already has the chunk's id (taken.go). Any other failure is returned: the chunks of this
// replica then no longer match the log.
func (f *fsm) handleFailures(w *wave) (retry bool, err error) {
	full := false
	for i := range w.N {
		op := &w.Ops[i]
		switch err := op.Err; {
		case err == nil:
		case errors.Is(err, backend.ErrNoSpace):
			full, retry = true, true
		case errors.Is(err, backend.ErrChecksum):
			retry = true
			refusal, err := f.repairs.repairForApply(op)
			if err != nil {
				return false, err
			}
			if refusal != nil {
				w.refuse(i, refusal)
			}
		case errors.Is(err, backend.ErrInvalid):
			retry = true
			f.space.refuseForeign(op, err)
			w.refuse(i, err)
		default:
			return false, fmt.Errorf("apply %v of %v: %w", op.Kind, op.Chunk.ID, err)
		}
	}
	if !full {
		return retry, nil
	}
	f.setTrouble(problem.DiskFull, "the disk is full: committed changes wait for space")
	return retry, f.space.awaitSpace()
}

// abandon answers the operations of a wave that failed. They are committed: the other replicas
// apply them, and this one does after a restart.
func (f *fsm) abandon(w *wave, err error) {
	if !errors.Is(err, errClosing) {
		f.fail(err)
	}
	w.answer(f.prop, fmt.Errorf("%w: %w", backend.ErrOutcomeUnknown, err))
}

// Snapshot implements raft.FSM. It encodes the present state.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if err := f.failure(); err != nil {
		return nil, err
	}
	if f.aheadOfRaft { // raft would give the state an older index than it has
		return nil, fmt.Errorf("%w: %v is catching up", backend.ErrBusy, f.opts.ID)
	}
	if m := f.storage.snaps.newest(); m != nil {
		f.state.Flushed(m.Index)
	}
	st := f.state.At(f.applied.Load(), f.ceiling.Load())
	data, err := st.Encode()
	if err != nil {
		return nil, err
	}
	return &capture{storage: f.storage, data: data, local: f.localState(st.Chunks), volumes: f.state.Unflushed(st)}, nil
}

// Restore implements raft.FSM; see catchup.go.
func (f *fsm) Restore(from io.ReadCloser) error {
	f.applyMu.Lock()
	defer f.applyMu.Unlock()
	if err := f.failure(); err != nil {
		return err
	}
	if err := f.installs.install(from, f.applyOwnLog); err != nil {
		return err
	}
	f.aheadOfRaft = false
	f.members.loadCommittedConf()
	return nil
}
