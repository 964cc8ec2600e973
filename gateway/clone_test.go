package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// cloneRig is a rollbackRig whose volume v is a clone of first@old, which is full of ones.
type cloneRig struct {
	*rollbackRig
	info backend.VolumeInfo
	want []byte
	// Reads of the source wait until hold is closed.
	hold chan struct{}
}

func newCloneRig(t *testing.T) *cloneRig {
	r := &cloneRig{rollbackRig: newRollbackRig(t, backend.Geometry{}), want: make([]byte, 600_001), hold: make(chan struct{})}
	r.g.chunks = r
	h := r.open()
	r.write(h, 0, int64(len(r.want)), 1)
	r.ok(nil, <-r.done)
	h.Release()
	r.ok(r.g.RenameVolume(t.Context(), "v", "first"))
	r.ok(r.g.CreateSnapshots(t.Context(), []string{"first@old"}))
	var err error
	r.info, err = r.g.CloneVolume(t.Context(), "first@old", "v")
	r.ok(nil, err)
	return r
}

func (r *cloneRig) Submit(op *backend.Op) {
	if _, snapshot := op.Volume.Split(); snapshot == 0 {
		r.Chunks.Submit(op)
		return
	}
	go func() {
		<-r.hold
		r.Chunks.Submit(op)
	}()
}

func (r *cloneRig) open() *Handle {
	h, err := r.g.Open(r.t.Context(), "v")
	r.ok(nil, err)
	return h
}

// write starts a write, as a front end does.
func (r *cloneRig) write(h *Handle, off, length int64, b byte) {
	q := &volume.Request{Op: backend.OpWrite, Off: off, Len: length, Data: bytes.Repeat([]byte{b}, int(length)), Done: r}
	copy(r.want[off:], q.Data)
	if h.Try(q) {
		r.RequestDone(q)
	} else {
		h.Submit(q)
	}
}

func (r *cloneRig) check() {
	r.t.Helper()
	if !bytes.Equal(r.after(0), r.want) {
		r.t.Error("the clone has wrong data")
	}
}

func (r *cloneRig) flatten() error {
	ctx := r.t.Context()
	return r.g.Borrow(ctx, r.info, func(clone *Loan) error {
		return clone.Do(ctx, func(v *volume.Volume) error { return v.Flatten(ctx, noProgress) })
	})
}

// A client writes after the flatten has decided to copy a block, and before the copy is written.
func TestFlattenNeverUndoesAWrite(t *testing.T) {
	for name, openFirst := range map[string]bool{"on the client's open": true, "in the background": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newCloneRig(t)
				if openFirst {
					defer r.open().Release()
				}
				ended := make(chan error)
				go func() { ended <- r.flatten() }()
				synctest.Wait()
				h := r.open()
				defer h.Release()
				r.write(h, 8192, 4096, 2)
				synctest.Wait()
				close(r.hold)
				r.ok(nil, <-r.done)
				r.ok(nil, <-ended)
				r.ok(r.g.RemoveVolume(t.Context(), "first", true))
				r.check()
			})
		})
	}
}

func TestCloneWithLimitsReadsItsSource(t *testing.T) {
	r := newCloneRig(t)
	close(r.hold)
	r.ok(r.g.SetQoS(t.Context(), "v", backend.QoS{IOPS: 1e6}))
	r.check()
}

func TestSourceStaysWhileAnythingCanReadIt(t *testing.T) {
	r, ctx := newCloneRig(t), t.Context()
	close(r.hold)
	wantSource := func(stays bool, why string) {
		if _, err := r.g.meta.(backend.Clones).Source(ctx, r.info.Source); (err == nil) != stays {
			t.Fatalf("the source of %s: %v", why, err)
		}
	}
	r.ok(r.g.RemoveSnapshot(ctx, "first@old"))
	r.ok(r.g.CreateSnapshots(ctx, []string{"first@old", "v@thin"})) // the name is free
	r.ok(r.g.RemoveVolume(ctx, "first", true))
	r.ok(r.g.RemoveVolume(ctx, "v", false))
	r.stop()
	r.start()
	wantSource(true, "a clone in the recycle bin")
	r.ok(r.g.RecoverVolume(ctx, "v", ""))
	r.ok(nil, r.flatten())
	wantSource(true, "a snapshot from before the flatten")
	h := r.open()
	h.Submit(&volume.Request{Op: backend.OpTrim, Len: r.info.Size, Done: r})
	r.ok(nil, <-r.done)
	h.Release()
	r.rollBack("v@thin", r.want)
	r.ok(r.g.RemoveSnapshot(ctx, "v@thin"))
	wantSource(false, "nothing")
	r.check()
}

func TestClonesOfClonesHaveALimit(t *testing.T) {
	r := newCloneRig(t)
	close(r.hold)
	for depth := 2; depth <= backend.MaxSourceDepth; depth++ {
		r.ok(r.g.RenameVolume(t.Context(), "v", fmt.Sprint(depth)))
		r.ok(r.g.CloneVolume(t.Context(), fmt.Sprint(depth), "v"))
	}
	r.check()
	if _, err := r.g.CloneVolume(t.Context(), "v", "deep"); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("one more: %v", err)
	}
	if left, err := r.g.Snapshots(t.Context(), ""); err != nil || len(left) != 1 {
		t.Errorf("the snapshots are %v (%v), want only the first", left, err)
	}
}
