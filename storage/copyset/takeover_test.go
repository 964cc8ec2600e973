package copyset

import (
	"testing"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// The last write of an old owner and the first command of the new one can be committed together. What the new owner
// reads must stay, so it may not read before that write is made.
func TestNewOwnerReadsTheLastWriteOfTheOldOne(t *testing.T) {
	for _, first := range []string{"fence", "write", "write in the same entry"} {
		t.Run("after a "+first, virtual.Test(func(t *testing.T) {
			g := newFakeRig(t, 1, nil)
			old, next := g.client(1), g.client(2)
			old.write(1, 0, pattern(1, 4096))
			last, mine := old.change(backend.OpWrite, 1, 0, pattern(2, 4096), 4096), next.change(backend.OpWrite, 2, 0, pattern(3, 4096), 4096)
			entries := map[string][][]byte{
				"fence":                   {sampleBatch(last), sealed(state.EncodeFence(testVolume, 2), state.KindFence, 0)},
				"write":                   {sampleBatch(last), sampleBatch(mine)},
				"write in the same entry": {sampleBatch(last, mine)},
			}[first]
			r, w := g.leader().replica.Load(), waves.New().(*wave)
			for _, data := range entries {
				w.entry = r.Applied() + 1
				if err := r.fsm.gather(w, &raft.Log{Index: w.entry, Data: data}); err != nil {
					t.Fatal(err)
				}
			}
			next.want(1, 0, pattern(2, 4096)) // The wave is not finished yet.
		}))
	}
}
