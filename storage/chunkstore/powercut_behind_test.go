package chunkstore_test

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit"
)

// newBehindCuts has a store that writes as that of a chunkserver does.
func newBehindCuts(seed uint64, bug string) *powerCuts {
	p := newPowerCuts(seed, 4096, bug)
	p.opts.WriteBehind = true
	return p
}

// burst has a write that goes to the disk at once, and so many others that the flush writes them out in pieces.
func (p *powerCuts) burst(c *modelChunk) error {
	p.writes++
	p.note("write all of %d (write %d)", c.ref.ID, p.writes)
	op := &backend.Op{Kind: backend.OpWrite, Volume: c.volume, Chunk: c.ref, Len: modelChunkSize, Data: make([]byte, modelChunkSize)}
	fill(op.Data, p.writes, 0)
	p.model.submitted(c, op)
	err := testkit.SubmitAndWait(p.store, op)
	for i := 0; i < 16 && err == nil; i++ {
		err = p.change(c, backend.OpWrite, 0)
	}
	if err != nil {
		return err
	}
	return p.flush(c.volume)
}

func TestFlushedBlocksSurviveEveryPowerCutWithWriteBehind(t *testing.T) {
	t.Parallel()
	for seed := range *schedules {
		if err := newBehindCuts(seed, "").run(testkit.Steps(100)); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}
