package curvebs_test

import (
	"context"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

func sharing(o *curvebs.Options, _ *gateway.Options) { o.Shared = true }

func TestSharersReadEachOthersWritesAndKeepOwnersOut(t *testing.T) {
	anywhere(t, func(r *rig) {
		owner, first, second := r.host("owner", takingOver), r.host("first", sharing), r.host("second", sharing)
		owned := owner.newDisk()
		r.fails(errOf(first.Open(r.Context(), r.name("v"))), backend.ErrBusy, "for itself")
		owned.Release()
		a, b := first.open("v"), second.open("v")
		for _, off := range []int64{0, chunk, segment} { // a hole that one has read may be filled by the other
			b.has(off, 0)
			a.put(off, 1)
			b.has(off, 1)
			b.put(off, 2)
			a.has(off, 2)
		}
		r.fails(errOf(owner.Open(r.Context(), r.name("v"))), backend.ErrBusy, "cannot be fenced")
		first.crash()
		r.host("first", sharing).open("v").put(0, 3)
		time.Sleep(5 * time.Second)
		b.has(0, 3)
		if second.troubled("also open") {
			r.Error("sharing is reported as a problem")
		}
		b.put(0, 4)
		owned = r.host("heir", takingOver, forced).open("v")
		r.fails(<-b.putLater(0, 5), backend.ErrStaleEpoch)
		owned.has(0, 4)
	})
}

func TestSharerThatHasComeAndGoneOutdatesAnAbsentOwner(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		owner := r.host("owner")
		owner.create("v")
		request := attach.Request{Volume: r.name("v"), Policy: attach.Disk}
		request.Remember = func(_ context.Context, s attach.Stamp) error { request.Stamp = s; return nil }
		r.must(errOf(owner.Attach(r.Context(), request)))
		owner.crash()
		time.Sleep(2 * time.Minute)
		shared := r.host("sharer", sharing).open("v")
		shared.put(0, 1)
		shared.Release()
		r.fails(errOf(r.host("owner").Attach(r.Context(), request)), attach.ErrOutdated)
	})
}
