package copyset

import (
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/beat"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
	"github.com/opencurve/curve-nbd/backend/copyset/internal/state"
	"github.com/opencurve/curve-nbd/backend/internal/rare"
)

// When a snapshot is removed, two spans become one. The leader moves the blocks of its other layers to
// its home, through the log, and deletes the layers that are empty then.

const (
	// mergeLook is the time between two looks for work, and mergeRetry the pause after damage.
	mergeLook  = time.Second
	mergeRetry = time.Minute
	// mergeRest is the pause after each entry, as a multiple of its time: clients come first.
	mergeRest = 2
)

// merger moves blocks between layers, through the log. Its goroutine merges the layers of removed snapshots.
type merger struct {
	*core
	prop  *proposer
	reads *reader
}

// run gives back the space of removed snapshots while this replica leads.
func (g *merger) run() {
	var last *leadership
	var retry time.Time
	for g.sleep(beat.Until(mergeLook)) == nil {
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
// temporary reason waits for the next look, so that no chunk can keep the others from being merged.
func (g *merger) mergeAll(l *leadership) (failed error) {
	for _, id := range g.state.Layers.ChunkIDs() {
		for g.lead.Load() == l {
			began := time.Now()
			work, some := g.state.NextMerge(id)
			if !some {
				break
			}
			if err := g.merge(work); errors.Is(err, chunkstore.ErrUnverified) || errors.Is(err, backend.ErrOverload) {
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

var blocksMerged = rare.Mark("merge: blocks of a removed snapshot move to another layer")

// merge makes one entry: it moves some blocks, or deletes a layer that has none.
func (g *merger) merge(work state.MergeWork) error {
	if len(work.Blocks) > 0 {
		blocksMerged.Reached()
		return g.moveHome(work.View, work.Chunk, work.Blocks, g.reads.readConfirmed)
	}
	return g.prop.commit(g.ctx, state.KindDelete, 1, work.EncodeDelete())
}

// moveHome moves as many of the blocks as fit into an entry.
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
	case errors.Is(err, backend.ErrStaleEpoch): // of the read, not of a client
		return state.ErrOvertaken
	}
	return err
}
