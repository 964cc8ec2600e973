package volume

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// Stall is a copyset that does not answer the operations of an open volume. Its fields are Copyset,
// Since (when the wait began), Waiting (operations), For (what they wait for), the last known
// Leader with its Term, and its Refusal if it keeps refusing an operation.
type Stall = route.Stall

// Stalls lists the copysets that have not answered operations for a while, by id. Without
// replicas there are none.
func (v *Volume) Stalls() []Stall { return v.pipeline.stalls() }

func (pl *pipeline) stalls() []Stall {
	stalls := pl.router.Stalls(time.Now())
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

// longStalls is for the MDS, which tells operators.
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
