package copyset

import (
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// When a snapshot is removed, the spans of versions before and after it become one (see state/stack.go). The leader
// then moves the blocks of that span's other layers into its oldest layer, the "home", through the log. It deletes the
// layers that are empty afterwards.

const (
	// mergeLook is the time between two checks for work, and mergeRetry the pause after damage.
	mergeLook  = time.Second
	mergeRetry = time.Minute
	// mergeRest is the pause after each entry, as a multiple of the time that the entry took. It leaves the disk to
	// clients.
	mergeRest = 2
)

// merger moves blocks between layers, through the log. Its goroutine merges the layers of removed snapshots.
type merger struct {
	*core
	prop  *proposer
	reads *reader
}

// run frees the space of removed snapshots while this replica leads.
func (g *merger) run() {
	var last *leadership
	var retry time.Time
	for g.sleep(waits.UntilBeat(mergeLook)) == nil {
		l := g.lead.Load()
		if l == nil || !g.state.MergeDue.Swap(false) && l == last && (retry.IsZero() || time.Now().Before(retry)) {
			continue
		}
		last, retry = l, time.Time{}
		if err := g.mergeAll(l); err != nil && g.lead.Load() == l {
			g.slog.Warn("the space of removed snapshots is not free yet", "retry_in", mergeRetry, "err", err)
			retry = time.Now().Add(mergeRetry)
		}
	}
}

// mergeAll goes on with the other chunks if one fails, and returns the last error. A chunk that is refused for a
// temporary reason waits for the next round, so that no chunk can keep the others from being merged.
func (g *merger) mergeAll(l *leadership) (failed error) {
	for _, id := range g.state.Layers.ChunkIDs() {
		for g.lead.Load() == l {
			began := time.Now()
			work, some := g.state.NextMerge(id)
			if !some {
				break
			}
			if err := g.merge(work); errors.Is(err, backend.ErrIO) || errors.Is(err, backend.ErrOverload) {
				g.state.MergeDue.Store(true)
				break
			} else if err != nil {
				failed = err
				break
			}
			if err := g.sleep(mergeRest * time.Since(began)); err != nil {
				return err
			}
		}
	}
	return failed
}

var blocksMerged = planted.MarkRare("merge: blocks of a removed snapshot move to another layer")

// merge makes one entry: it moves some blocks, or deletes a layer that has none.
func (g *merger) merge(work state.MergeWork) error {
	if len(work.Blocks) > 0 {
		blocksMerged.Reached()
		return g.moveWithDamage(work)
	}
	return g.prop.commit(g.ctx, state.KindDelete, 1, work.EncodeDelete())
}

// moveWithDamage is moveHome, but moves chunkstore.LostBlock for each block that no replica has. Otherwise such a block
// would keep its layer for ever. It then reads the last such block, so that the status goes on reporting the damage.
func (g *merger) moveWithDamage(work state.MergeWork) error {
	var again *backend.Op
	err := g.moveHome(work.View, work.Chunk, work.Blocks, func(op *backend.Op) error {
		err := g.reads.readAsClient(op)
		if lost, some := errors.AsType[*lostError](err); !some || !lost.everywhere() {
			return err
		}
		copy(op.Data, chunkstore.LostBlock)
		op.Hole, again = false, new(*op)
		return nil
	})
	if err == nil && again != nil {
		again.Data = make([]byte, again.Len)
		_ = g.reads.readAsClient(again)
	}
	return err
}

// moveHome moves as many of the blocks as fit into one entry to the home layer of the view's span.
func (g *merger) moveHome(view backend.VolumeID, chunk backend.ChunkRef, blocks []int, read func(*backend.Op) error) error {
	if len(blocks) == 0 {
		return nil
	}
	m, err := g.state.ReadMove(view, chunk, blocks, read)
	if err == nil {
		err = g.prop.commit(g.ctx, state.KindMove, len(m.Blocks), m.Encode())
	}
	switch {
	case g.ctx.Err() != nil:
		return errClosing
	case errors.Is(err, backend.ErrStaleEpoch): // the epoch of the move's own read, not that of a client
		return state.ErrOvertaken
	}
	return err
}
