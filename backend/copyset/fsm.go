package copyset

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
)

// storeEpoch is the epoch of every operation on the chunk store. Because it is constant, the
// store's own fence refuses nothing; the replicated fence decides.
const storeEpoch = 1

// fsm is the Replica as raft's state machine. Its methods run on one goroutine.
type fsm struct{ *Replica }

var _ raft.BatchingFSM = fsm{}

// Apply implements raft.FSM.
func (f fsm) Apply(log *raft.Log) any { return f.ApplyBatch([]*raft.Log{log})[0] }

// ApplyBatch implements raft.BatchingFSM. It answers the operations of an entry itself, so raft
// gets no responses.
func (f fsm) ApplyBatch(logs []*raft.Log) []any {
	responses := make([]any, len(logs))
	if f.failed.Load() != nil {
		return responses
	}
	last := logs[len(logs)-1].Index
	// The others may commit an entry before our own copy is durable. Neither the chunks nor an
	// acknowledgement may be ahead of our log.
	if err := f.log.WaitDurable(last); err != nil {
		f.fail(fmt.Errorf("raft log: %w", err))
		return responses
	}
	f.applyMu.Lock() // only now: the log may wait for the space that FreeAhead makes
	defer f.applyMu.Unlock()
	if f.failed.Load() != nil {
		return responses
	}
	w := waves.Get().(*wave)
	f.applying.Store(last)
	if err := f.applyLogs(w, logs); err != nil {
		f.abandon(w, err)
	}
	w.reset()
	waves.Put(w)
	f.afterApply()
	return responses
}

// applyLogs applies entries in waves of a bounded number of operations.
func (f fsm) applyLogs(w *wave, logs []*raft.Log) error {
	for _, log := range logs {
		switch log.Type {
		case raft.LogConfiguration:
			conf := raft.DecodeConfiguration(log.Data)
			f.committedConf.Store(&conf)
			f.confIndex.Store(log.Index)
		case raft.LogCommand:
			if err := f.gather(w, log); err != nil {
				return fmt.Errorf("entry %d: %w", log.Index, err)
			}
		}
		w.last = log.Index
		if w.full() {
			if err := f.finishWave(w); err != nil {
				return err
			}
		}
	}
	return f.finishWave(w)
}

// gather decodes an entry, lets the volume table decide, and adds the changes to the wave.
func (f fsm) gather(w *wave, log *raft.Log) error {
	c, err := decodeCommand(log.Data)
	if err != nil && len(log.Data) > 0 && log.Data[0] > commandVersion {
		return err // a newer program may know what it means
	}
	if err != nil {
		// Every replica has the same bytes, and refuses them too.
		f.slog.Error("an entry of the log makes no sense and has no effect", "entry", log.Index, "err", err)
		return nil
	}
	p := f.prop.committed(&c)
	if p != nil {
		w.answers = append(w.answers, answer{p: p})
	}
	outcome, err := f.gatherCommand(w, log.Index, &c, p)
	if p != nil {
		w.answers[len(w.answers)-1].err = outcome
	}
	return err
}

// gatherCommand returns the outcome for the proposer. After an err, the replica cannot go on.
func (f fsm) gatherCommand(w *wave, index uint64, c *command, p *proposal) (outcome, err error) {
	switch c.kind {
	case kindBatch:
		f.gatherBatch(w, c, p)
	case kindFence:
		volume, epoch := c.fence()
		if epoch == deletedEpoch {
			f.volumes.delete(volume)
			f.layers.forget(volume)
		} else if f.volumes.raise(volume, epoch) == nil && !f.opts.Unfenced {
			outcome = f.staleEpoch(volume, epoch)
		}
	case kindDelete:
		f.freed[c.deleteVolume()] = index
		err = f.gatherDelete(w, c)
	case kindDigest:
		if err = f.runWave(w); err == nil {
			tag, chunk := c.digest()
			f.takeDigest(index, tag, chunk)
		}
	case kindStep:
		if err = f.runWave(w); err == nil {
			step, _ := c.step()
			outcome = f.applyStep(step)
		}
	case kindMove:
		m, _ := c.move()
		return f.gatherMove(w, m)
	case kindRevert:
		revert, _ := c.revert()
		return f.gatherRevert(w, revert)
	case kindBarrier:
	}
	return outcome, err
}

func (f fsm) gatherBatch(w *wave, c *command, p *proposal) {
	rest := c.body
	for i := range c.count {
		op := &w.ops[w.n+1] // the slot before it is for emptying the chunk
		rest, _ = decodeOp(rest, op)
		had := w.n
		err := f.admit(w, op)
		if p != nil {
			slot := -1
			if w.n > had {
				slot = w.n - 1
			}
			w.outcomes = append(w.outcomes, outcome{op: p.ops[i], err: err, slot: slot})
		}
	}
}

// admit decides whether op is applied, and if so adds it to the wave. op is in the wave's next
// slot but one.
func (f fsm) admit(w *wave, op *backend.Op) error {
	versions, layered := f.layers.versionsOf(op.Volume)
	ofClone := op.Flags.Has(backend.FlagClone)
	first := ofClone && !versions.has(backend.CloneBase)
	if first {
		versions, layered = versions.withCloneBase(), true
	}
	if layered {
		if err := f.checkLayered(versions, op); err != nil {
			return err
		}
	}
	if !f.opts.Unfenced {
		switch f.volumes.decide(op) {
		case verdictDone:
			return nil
		case verdictStale:
			return f.staleEpoch(op.Volume, op.Epoch)
		}
	} else {
		f.volumes.raise(op.Volume, max(op.Epoch, f.volumes.epochOf(op.Volume)))
	}
	info, exists := f.chunks.get(op.Chunk.ID)
	if exists && (info.volume != op.Volume || info.size != op.Chunk.Size) {
		return fmt.Errorf("%w: %v is of %v and %d bytes, the operation says %v and %d", backend.ErrInvalid,
			op.Chunk.ID, info.volume, info.size, op.Volume, op.Chunk.Size)
	}
	if first {
		f.layers.setVersions(op.Volume, versions)
	}
	op.Chunk.Copyset = f.opts.ID
	op.Epoch, op.Flags = storeEpoch, op.Flags&backend.FlagNoHole
	switch frees := freesSpace(op); {
	case frees && !exists && !ofClone:
		return nil
	case layered:
		f.addLayered(w, versions, *op)
		return nil
	case frees && op.Len == op.Chunk.Size:
		f.chunks.remove(op.Chunk.ID)
		w.touched = append(w.touched, op.Chunk.ID)
	case !exists:
		f.ensureChunk(w, op.Volume, op.Chunk)
	}
	w.add(*op)
	return nil
}

// ensureChunk makes a chunk or a layer that the log has not made yet. A file that exists already is from
// before a restart, or from a replica that was removed: it is emptied.
func (f fsm) ensureChunk(w *wave, volume backend.VolumeID, ref backend.ChunkRef) {
	if _, exists := f.chunks.get(ref.ID); !exists {
		f.chunks.create(ref.ID, chunkInfo{volume: volume, size: ref.Size})
		w.empty(volume, ref)
	}
}

// gatherDelete frees chunks. It may run the wave several times, because a delete may have more
// chunks than a wave has room for.
func (f fsm) gatherDelete(w *wave, c *command) error {
	volume := c.deleteVolume()
	for i := range c.count {
		ref := c.deleted(i)
		info, exists := f.chunks.get(ref.ID)
		if !exists || info.volume != volume {
			continue
		}
		files, err := f.unstack(w, volume, ref.ID)
		if err != nil {
			return err
		}
		for _, id := range files {
			f.chunks.remove(id)
			w.empty(volume, info.ref(id, f.opts.ID))
			if err := f.makeRoom(w); err != nil {
				return err
			}
		}
	}
	return nil
}

// makeRoom runs a wave that is full.
func (f fsm) makeRoom(w *wave) error {
	if w.full() {
		return f.runWave(w)
	}
	return nil
}

// finishWave makes the changes of the wave, advances the applied index, and answers the
// operations.
func (f fsm) finishWave(w *wave) error {
	if err := f.runWave(w); err != nil {
		return err
	}
	if w.last > f.applied.Load() {
		f.applied.Store(w.last)
	}
	w.answer(&f.prop, nil)
	return nil
}

// runWave makes the changes of the wave, again and again until all succeed. It always repeats the
// whole wave, in order, because a later change of the same blocks may have succeeded. Reads do
// not see the states in between (see redo).
func (f fsm) runWave(w *wave) error {
	for again := false; w.n > 0; again = true {
		if again {
			f.redo.Add(1)
		}
		w.run(f.store)
		if again {
			f.redo.Add(1)
			f.reads.recheck()
		}
		retry, err := f.handleFailures(w)
		if err != nil {
			return err
		}
		if !retry {
			w.made()
		}
	}
	if len(w.touched) > 0 {
		f.chunks.publish(w.touched)
		w.touched = w.touched[:0]
	}
	f.layers.publish()
	f.setTroubleIfAny("")
	return nil
}

func (f fsm) setTroubleIfAny(what string) {
	if what != "" || f.trouble.Load() != nil {
		f.setTrouble(what)
	}
}

// handleFailures handles the failed changes of a wave: it waits for space, or repairs the chunk.
// Any other failure is returned: then the chunks of this replica are not what the log says.
func (f fsm) handleFailures(w *wave) (retry bool, err error) {
	full := false
	for i := range w.n {
		op := &w.ops[i]
		switch err := op.Err; {
		case err == nil:
		case errors.Is(err, backend.ErrNoSpace):
			full, retry = true, true
		case errors.Is(err, backend.ErrChecksum):
			retry = true
			cause := err
			shortened, err := f.repairForApply(op)
			if err != nil {
				return false, err
			}
			if shortened {
				w.refuse(i, cause)
			}
		case errors.Is(err, backend.ErrInvalid):
			retry = true
			f.refuseForeign(op, err)
			w.refuse(i, err)
		default:
			return false, fmt.Errorf("apply %v of %v: %w", op.Kind, op.Chunk.ID, err)
		}
	}
	if !full {
		return retry, nil
	}
	f.setTrouble("the disk is full: committed changes wait for space")
	return retry, f.awaitSpace()
}

// sleep returns errClosing if the replica closes meanwhile.
func (r *Replica) sleep(d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-r.closing:
		return errClosing
	}
}

// abandon answers the operations of a wave that failed. They are committed: the other replicas
// apply them, and this one does after a restart.
func (f fsm) abandon(w *wave, err error) {
	if !errors.Is(err, errClosing) {
		f.fail(err)
	}
	w.answer(&f.prop, fmt.Errorf("%w: %w", backend.ErrOutcomeUnknown, err))
}

func (r *Replica) afterApply() {
	r.appliedChanged.Wake()
	if r.reads.floored() {
		r.reads.recheck()
	}
}

// Snapshot implements raft.FSM. It encodes the present state.
func (f fsm) Snapshot() (raft.FSMSnapshot, error) {
	if err := f.failure(); err != nil {
		return nil, err
	}
	if m := f.snaps.newest(); m != nil {
		maps.DeleteFunc(f.freed, func(_ backend.VolumeID, index uint64) bool { return index <= m.Index })
	}
	st := state{volumes: f.volumes, chunks: f.chunks, layers: f.layers, applied: f.applied.Load(), ceiling: f.ceiling.Load()}
	data, err := st.encode()
	if err != nil {
		return nil, err
	}
	return &capture{r: f.Replica, data: data, ages: f.encodeAges(st.chunks), volumes: f.unflushed(&st)}, nil
}

// Restore implements raft.FSM; see catchup.go.
func (f fsm) Restore(from io.ReadCloser) error {
	f.applyMu.Lock()
	defer f.applyMu.Unlock()
	if err := f.failure(); err != nil {
		return err
	}
	if err := f.install(from); err != nil {
		return err
	}
	f.loadCommittedConf()
	return nil
}
