package copyset

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/timing"
)

const (
	// replayLook is the time between two checks whether the log has been replayed.
	replayLook = 100 * time.Millisecond
)

// healAgain is the back-off for a chunk whose repair waits for a peer.
var healAgain = timing.Backoff{First: time.Second, Last: 15 * time.Second}

var fileIncomplete = planted.MarkRare("start: a file of a chunk is missing, cut short or old")

// fileCheck checks after a start whether the replica has all files of its chunks, and has the missing or incomplete
// ones repaired. It reads only those. The replica serves meanwhile, but reports that it is catching up.
type fileCheck struct {
	*core
	repairs  *repairer
	verifier *verifier
	// pending is set until every chunk is known to be whole, or to be lost on all replicas.
	pending atomic.Bool
}

// start begins the check. ids must include the chunks of the raft snapshot; the log has all data of later ones.
func (c *fileCheck) start(ids []backend.ChunkID) {
	if len(ids) == 0 {
		return
	}
	c.pending.Store(true)
	c.tasks.Go(func() {
		if c.healAll(slices.DeleteFunc(ids, c.isWhole)) == nil {
			c.pending.Store(false)
		}
	})
}

func (c *fileCheck) isWhole(id backend.ChunkID) bool {
	info, exists := c.state.Chunks.Get(id)
	if !exists {
		return true
	}
	err := c.store.Inspect(c.ctx, info.Ref(id, c.opts.ID))
	if errors.Is(err, backend.ErrInvalid) || errors.Is(err, backend.ErrNotSupported) {
		c.slog.Error("the file of a chunk is not of this replica, or not of this program", "chunk", id, "err", err)
		return true // a repair would not replace it
	}
	if err != nil && c.ctx.Err() == nil {
		fileIncomplete.Reached()
		c.slog.Info("a chunk may not be whole: it is verified when the log is replayed", "chunk", id, "why", err)
	}
	return err == nil && !c.gate.unknown(id)
}

// healAll returns an error only if the replica is closed.
func (c *fileCheck) healAll(ids []backend.ChunkID) error {
	for pause := healAgain.First; len(ids) > 0; pause = healAgain.After(pause) {
		for !c.canHeal() {
			if err := c.sleep(replayLook); err != nil {
				return err
			}
		}
		c.remember(ids)
		ids = slices.DeleteFunc(ids, c.heal)
		if len(ids) == 0 {
			break
		}
		if err := c.sleep(pause); err != nil {
			return err
		}
	}
	return c.ctx.Err()
}

// remember marks chunks on disk, so that a restart resumes their repair. A restart might not find them by itself: once
// a write has recreated a lost file of places, the chunks that had data in that file look complete.
func (c *fileCheck) remember(ids []backend.ChunkID) {
	for _, id := range ids {
		c.applyMu.Lock()
		if info, exists := c.state.Chunks.Get(id); exists {
			// Without its mark, as on a full disk, the chunk is still repaired.
			_ = c.repairs.expectLosses(&repairJob{ref: info.Ref(id, c.opts.ID), vol: info.Volume})
		}
		c.applyMu.Unlock()
	}
}

// canHeal says whether repairs can begin. They need the replay to be over, because it may delete a chunk or write what
// the chunk lacks. They also need a leader, which shows that a peer is in reach.
func (c *fileCheck) canHeal() bool {
	leader, _ := c.node.Leader()
	return leader != 0 && !c.installing.Load() && c.verifier.ready()
}

// heal repairs a chunk, and reports whether nothing more can be done for it.
func (c *fileCheck) heal(id backend.ChunkID) bool {
	info, exists := c.state.Chunks.Get(id)
	if !exists {
		return true
	}
	ref := info.Ref(id, c.opts.ID)
	err := c.repairs.repairNow(c.ctx, &repairJob{ref: ref, vol: info.Volume})
	if lost, some := errors.AsType[*lostError](err); err != nil {
		return some && lost.everywhere() // the status names the lost blocks
	}
	// In a chunk that was dirty at a crash, the store cannot distinguish missing data from a trim. Only a comparison
	// with the peers can.
	v, err := c.verifier.confirm(c.ctx, wholeChunk(ref, info.Volume))
	return err == nil && (len(v.unresolved) == 0 || len(v.silent) == 0)
}

// assumedAges replaces ages that cannot be read, by assuming that every chunk of the raft snapshot has a file. If a
// chunk had none, its repair learns that from the peers. Without peers the chunk would count as lost, so then nothing
// is assumed.
func (r *replay) assumedAges() (ages []chunkAge) {
	if len(r.storage.snaps.newest().Configuration.Servers) < 2 {
		return nil
	}
	for _, id := range r.state.Chunks.Ids() {
		ages = append(ages, chunkAge{id: id})
	}
	return ages
}
