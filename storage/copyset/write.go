package copyset

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

var (
	changeBelowBase  = planted.MarkRare("write: part of a block in a chunk that a flattened clone has outside its layers")
	moveBeforeChange = planted.MarkRare("write: part of a block waits for a move between layers")
)

// writer checks the leader's changes and hands them to the proposer.
type writer struct {
	*core
	members *membership
	prop    *proposer
	reads   *reader
	merges  *merger
	// full is set by Replica.Full.
	full atomic.Bool
	// laterBytes is the size of the changes that wait in submitLater. Each counts with a minimum size, which bounds
	// their number too.
	laterBytes atomic.Int64
}

// submitChange accepts a change. The caller has checked that this replica is ready.
func (w *writer) submitChange(op *backend.Op) { w.admit(op, false) }

// admit is submitChange. prepared says that submitLater has checked the claim and read the partial blocks.
func (w *writer) admit(op *backend.Op, prepared bool) {
	if err := state.CheckChange(op); err != nil {
		finish(op, err)
		return
	}
	if op.Epoch < w.state.Volumes.EpochOf(op.Volume) && !w.opts.Unfenced {
		finish(op, w.state.StaleEpoch(op.Volume, op.Epoch))
		return
	}
	if w.logFull.Load() {
		finish(op, w.errLogFull())
		return
	}
	// To free part of a block that a snapshot shares, the rest must be copied.
	if w.full.Load() && (!state.FreesSpace(op) || len(w.state.Lacking(op)) > 0) {
		finish(op, fmt.Errorf("%w: %v takes no changes until space is freed on its chunkservers", backend.ErrNoSpace, w.opts.ID))
		return
	}
	if w.state.WaitsForBase(op) {
		if planted.ForgetCloneBase.Planted() {
			finish(op, state.ErrOvertaken)
			return
		}
		// Only a flattened clone has a chunk outside its layers. It no longer reads from its source, so the change can
		// be treated as that of an ordinary volume.
		changeBelowBase.Reached()
		op.Flags &^= backend.FlagClone
	}
	if len(w.state.Lacking(op)) > 0 {
		moveBeforeChange.Reached()
		w.submitLater(op)
		return
	}
	if !prepared && (w.createsGuarded(op) || w.readPartialBlocks(op, w.tryRead) != nil) {
		w.submitLater(op)
		return
	}
	switch err := w.prop.add(op); err {
	case nil:
	case errDelayed:
		w.submitLater(op)
	case backend.ErrNotLeader:
		finish(op, w.notLeader())
	default:
		finish(op, err)
	}
}

// readPartialBlocks keeps a damaged block from stalling the log. To apply a change of part of a block, a replica needs the rest
// of that block. If the block is damaged and its only good copy is on an absent replica, the entry would hold up all
// later ones. So while a replica is away or behind, readPartialBlocks first reads the blocks that a change covers only in part,
// and the change waits outside the log. If no good copy exists at all, the change is let through, because its other
// blocks can still be written.
func (w *writer) readPartialBlocks(op *backend.Op, read func(*backend.Op) error) error {
	done := int64(-1)
	for _, border := range [2]int64{op.Off, op.Off + op.Len} {
		block := border / BlockBytes
		if border%BlockBytes == 0 || block == done || w.members.allInStep() || !w.state.IsChunkOf(op) {
			continue
		}
		done = block
		err := read(&backend.Op{
			Kind: backend.OpRead, Volume: op.Volume, Epoch: op.Epoch, Chunk: op.Chunk, Off: block * BlockBytes, Len: 1, Data: make([]byte, 1),
		})
		if err != nil && !errors.Is(err, backend.ErrChecksum) {
			return err
		}
	}
	return nil
}

// tryRead reads if that needs no waiting. It needs no lease, because the data is not used.
func (w *writer) tryRead(op *backend.Op) error {
	q := *op
	q.Epoch = state.StoreEpoch
	if !w.reads.tryRead(op, &q) {
		return errParked
	}
	return nil
}

// submitLater submits a change in the background. It first waits for a snapshot that is being made (delay.go), and
// moves the blocks that the change covers only in part to the layer that the change goes to.
func (w *writer) submitLater(op *backend.Op) {
	weight := max(payload(op), maxPendingBytes/maxPendingOps)
	if w.laterBytes.Add(weight) > maxPendingBytes {
		w.laterBytes.Add(-weight)
		finish(op, errOverload)
		return
	}
	op.Data = bytes.Clone(op.Data)
	started := w.spawn(func() {
		w.prop.awaitDelay(op.Volume)
		err := w.merges.moveHome(op.Volume, op.Chunk, w.state.Lacking(op), w.reads.readAsClient)
		if err == nil {
			err = w.readPartialBlocks(op, w.reads.readAsClient)
		}
		if err == nil && w.createsGuarded(op) {
			err = w.checkClaim(w.ctx, op.Volume, op.Chunk, false)
		}
		w.laterBytes.Add(-weight)
		if err != nil {
			finish(op, cmp.Or(w.state.CheckFence(op), err))
			return
		}
		w.admit(op, true)
	})
	if !started {
		finish(op, errClosing)
	}
}

// submitBarrier handles flushes and changes of length 0. They only need their epoch admitted, because every
// acknowledged write is already durable.
func (w *writer) submitBarrier(op *backend.Op) {
	switch epoch := w.state.Volumes.EpochOf(op.Volume); {
	case w.opts.Unfenced || op.Epoch == epoch || state.IsSnapshot(op.Volume):
		finish(op, nil)
	case op.Epoch < epoch:
		finish(op, w.state.StaleEpoch(op.Volume, op.Epoch))
	case w.logFull.Load():
		finish(op, w.errLogFull())
	default:
		err := w.prop.command(state.KindFence, 0, state.EncodeFence(op.Volume, op.Epoch), func(err error) { finish(op, err) })
		if err != nil {
			finish(op, w.notLeader())
		}
	}
}
