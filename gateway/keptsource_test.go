package gateway

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// Each step leaves the volume alone or changes it in one of the ways that there are, and then clones it.
func TestClonesShareASnapshotExactlyWhileTheirSourceDoesNotChange(t *testing.T) {
	r, ctx := newRollbackRig(t, backend.Geometry{}), t.Context()
	r.after(20)
	r.ok(r.g.CreateSnapshots(ctx, []string{"v@early"}))
	r.after(20)
	changes := []func(){
		func() { r.after(2) },
		func() { r.ok(r.g.ResizeVolume(ctx, "v", int64(len(r.after(0)))+5000)) },
		func() {
			r.after(20)
			r.ok(r.g.CloneVolume(ctx, "v", fmt.Sprint("before-rollback-", r.rng.Uint32())))
			r.ok(r.g.BeginRollback(ctx, "v@early", true))
			r.ok(nil, r.g.FinishRollback(ctx, "v@early", func(_, _ int64) {}))
		},
	}
	var last backend.VolumeInfo
	for i := range 40 {
		changed := i == 0 || r.rng.IntN(2) == 0
		if changed {
			changes[r.rng.IntN(len(changes))]()
		} else if i%5 == 0 {
			r.stop()
			r.start()
		}
		clone, err := r.g.CloneVolume(ctx, "v", fmt.Sprint("clone-", i))
		r.ok(nil, err)
		if shares := clone.Source == last.Source; shares == changed {
			t.Fatalf("step %d: changed is %v, and shares is %v", i, changed, shares)
		}
		h, err := r.g.Open(ctx, clone.Name)
		r.ok(nil, err)
		got := make([]byte, clone.Size)
		h.Submit(&volume.Request{Op: backend.OpRead, Len: clone.Size, Data: got, Done: r})
		r.ok(nil, <-r.done)
		h.Release()
		if !bytes.Equal(got, r.after(0)) {
			t.Fatalf("step %d: the clone differs from its source", i)
		}
		last = clone
	}
}
