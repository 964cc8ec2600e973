package vhost

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

func TestWritesWaitForSpaceAndAreAnsweredOnce(t *testing.T) {
	for name, meanwhile := range map[string]func(*rig, *vhosttest.Guest){
		"nothing else":   func(*rig, *vhosttest.Guest) {},
		"a replacement":  func(r *rig, _ *vhosttest.Guest) { r.replace(context.Background()) },
		"a reconnection": func(r *rig, g *vhosttest.Guest) { must(r.t, g.Connect(r.path)) },
		"a pause":        func(r *rig, g *vhosttest.Guest) { must(r.t, errors.Join(g.Stop(), g.Start())) },
		"a disabled queue": func(r *rig, g *vhosttest.Guest) {
			must(r.t, errors.Join(enable(g, 0), enable(g, 1)))
		},
		"a restart": func(r *rig, g *vhosttest.Guest) {
			must(r.t, r.socket.Close(context.Background()))
			r.socket, r.path = r.serve(r.socket.disk)
			must(r.t, g.Connect(r.path))
		},
		"a migration": func(r *rig, g *vhosttest.Guest) {
			must(r.t, errors.Join(g.StartLog(), g.Stop()))
			if g.Log[0]&2 == 0 {
				r.t.Error("the available ring is not in the dirty log")
			}
			g.Reset()
			must(r.t, errors.Join(g.Dial(r.path), g.Start(), g.StartLog()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, Disk{})
			g, q := r.connect(vhosttest.Options{})
			for range vhosttest.QueueSize - 25 { // the requests that return to the ring wrap around
				r.want(q, wire.StatusOK, wire.TypeFlush, 0)
			}
			r.chunks.refuse(backend.ErrNoSpace, func(op *backend.Op) bool { return op.Kind == backend.OpWrite && op.Off/4096%3 == 0 })
			addWrites(g, 30)
			slots := r.collect(q, 20)
			until(t, "there is a problem", func() bool { return len(r.problems()) > 0 })
			testkit.ExpectProblem(t, r.problems(), problem.VolumeStalled, "v")
			meanwhile(r, g)
			r.chunks.refuse(nil, nil)
			slots = append(slots, r.collect(q, 10)...)
			slices.Sort(slots)
			if len(slices.Compact(slots)) != 30 || !bytes.Equal(r.stored(0, 30*4096), bytesOf(g, data(g, 0, 30*4096))) {
				t.Errorf("the slots %v are answered, or the volume lacks their data", slots)
			}
			if len(r.problems()) > 0 || g.Stop() != nil || q.HasAnswer() {
				t.Errorf("there is another answer, or %v is left", r.problems())
			}
		})
	}
}

func TestGuestCanReadAndDiscardWhileItsWritesWaitForSpace(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	r.chunks.refuse(backend.ErrNoSpace, func(op *backend.Op) bool { return op.Kind == backend.OpWrite && op.Off > 0 })
	want := fill(bytesOf(g, data(g, 0, 3*mib)), 1)
	for slot := range 20 { // they need more than the client's buffers, and the first piece of each succeeds
		q.Add(1+slot, ioOrder{Type: wire.TypeWrite, Data: []span{data(g, 0, len(want))}})
	}
	r.want(q, wire.StatusOK, wire.TypeRead, 0, data(g, 4*mib, mib))
	r.want(q, wire.StatusOK, wire.TypeDiscard, 0, blockRange(g, 8*mib/512, 8, 0))
	r.chunks.refuse(nil, nil)
	r.collect(q, 20)
	if !bytes.Equal(r.stored(0, len(want)), want) {
		t.Error("the volume lacks the data")
	}
}

func TestFlushThatHasLostDataFailsAlthoughSpaceWasTheCause(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	r.want(q, wire.StatusOK, wire.TypeWrite, 0, data(g, 0, 512))
	r.chunks.refuse(errors.Join(backend.ErrIO, backend.ErrNoSpace), everything)
	r.want(q, wire.StatusIOError, wire.TypeFlush, 0)
	r.chunks.refuse(nil, nil)
}
