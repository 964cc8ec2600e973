package volume

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Stall is a copyset that does not answer the operations of an open volume.
type Stall struct {
	Copyset backend.CopysetID
	// Since is when the wait began.
	Since time.Time
	// Waiting counts the operations that wait.
	Waiting int
	// For describes what they wait for.
	For string
	// Leader is the last known one, 0 for none, and Term its term.
	Leader backend.ServerID
	Term   uint64
	// Refusal is the leader's reason if it answers, but refuses an operation again and again; "" otherwise.
	Refusal string
}

// Stalls lists the copysets that have not answered operations for a while, by id. Without
// replicas there are none.
func (v *Volume) Stalls() []Stall { return v.pipeline.stalls() }

func (pl *pipeline) stalls() (stalls []Stall) {
	for _, s := range pl.router.Stalls(time.Now()) {
		stalls = append(stalls, Stall(s))
	}
	if pl.clone != nil {
		for _, s := range pl.clone.source.Stalls() {
			if !slices.ContainsFunc(stalls, func(own Stall) bool { return own.Copyset == s.Copyset }) {
				stalls = append(stalls, s)
			}
		}
	}
	return stalls
}

// longStall is longer than any change of leaders takes.
const longStall = 3 * time.Second

// longStalls lists the stalls that are reported to the MDS, which shows them to operators.
func (pl *pipeline) longStalls() (long []backend.Stall) {
	if pl.clone == nil && pl.router.Idle() {
		return nil // there are no operations
	}
	now := time.Now()
	for _, s := range pl.stalls() {
		if now.Sub(s.Since) >= longStall {
			long = append(long, backend.Stall{Copyset: s.Copyset, Since: s.Since, Refusal: s.Refusal})
		}
	}
	return long
}

// Probe returns nil if the leaders of the given copysets answer a read. If copysets is empty, it asks the copyset of
// the volume's first chunk, if that is allocated.
func (v *Volume) Probe(ctx context.Context, copysets []backend.CopysetID) error {
	if !v.Replicated() {
		return nil
	} else if !v.gate.enter() {
		return backend.ErrClosed
	}
	defer v.gate.exit()
	if len(copysets) == 0 {
		first, err := v.meta.Segment(ctx, v.id, 0)
		if errors.Is(err, backend.ErrNotFound) {
			return nil
		} else if err != nil {
			return err
		}
		copysets = append(copysets, first.Chunks[0].Copyset)
	}
	answers := make(completions, len(copysets))
	for _, id := range copysets {
		op := backend.Op{Kind: backend.OpRead, Chunk: backend.ChunkRef{Copyset: id, ID: math.MaxInt64, Size: v.Geometry().ChunkSize}} // no chunk has this id
		if v.partial {                                                                                                                // on CurveBS, a read without length is for owners only
			op.Len, op.Data = v.Geometry().BlockSize, make([]byte, v.Geometry().BlockSize)
		}
		v.pipeline.submitOwnOp(ctx, op, answers)
	}
	for range copysets {
		select {
		case r := <-answers:
			if r.Err != nil {
				return r.Err
			}
		case <-ctx.Done():
			return fmt.Errorf("%w: the chunkservers of volume %q do not answer", backend.ErrUnreachable, v.name)
		}
	}
	return nil
}
