package vhost

import (
	"bytes"
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// addWrites gives each slot a write of its own block, with data of its own.
func addWrites(g *vhosttest.Guest, slots int) {
	for slot := range slots {
		at := data(g, slot*4096, 4096)
		fill(bytesOf(g, at), byte(slot))
		g.Queues[0].Add(slot, ioOrder{Type: wire.TypeWrite, Sector: uint64(slot * 8), Data: []span{at}})
	}
	g.Queues[0].Show()
}

// wantNoAnswer cannot prove that none will come, but a wrong one would come at once.
func wantNoAnswer(t *testing.T, q *vhosttest.Queue) {
	t.Helper()
	if answer, err := q.Await(50 * time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("got the answer %+v", answer)
	}
}

func TestRequestsInFlightAreServedAgainExactlyOnceAfterTheOldCopiesHaveEnded(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	for range 700 { // the rings have wrapped around
		r.want(q, wire.StatusOK, wire.TypeRead, 0, data(g, 0, 512))
	}
	r.chunks.hold(func(op *backend.Op) bool { return op.Off/4096%3 == 0 })
	addWrites(g, 30)
	slots := r.collect(q, 20)
	until(t, "the others wait", func() bool { return r.chunks.waiting() == 10 })

	r.chunks.hold(func(*backend.Op) bool { return false })
	must(t, g.Connect(r.path))
	wantNoAnswer(t, q)
	r.chunks.release(backend.ErrIO) // the guest must not hear of that
	slots = append(slots, r.collect(q, 10)...)
	wantNoAnswer(t, q)
	slices.Sort(slots)
	if len(slices.Compact(slots)) != 30 || !bytes.Equal(r.stored(0, 30*4096), bytesOf(g, data(g, 0, 30*4096))) {
		t.Errorf("the slots %v are answered, or the volume lacks their data", slots)
	}
	r.want(q, wire.StatusOK, wire.TypeFlush, 0)
}

func TestGatewayThatStopsAnswersNoRequestWithAnError(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	r.chunks.hold(everything)
	addWrites(g, 5)
	until(t, "the writes wait", func() bool { return r.chunks.waiting() == 5 })
	r.chunks.release(backend.ErrClosed)
	until(t, "the connection has ended", func() bool { return r.socket.Clients() == 0 })
	wantNoAnswer(t, q)
	must(t, g.Connect(r.path))
	r.collect(q, 5)
}

func TestStopAndCloseWaitForTheAnswers(t *testing.T) {
	for name, end := range map[string]func(*rig, *vhosttest.Guest) error{
		"the end of a migration": func(_ *rig, g *vhosttest.Guest) error { return g.Stop() },
		"the end of the gateway": func(r *rig, _ *vhosttest.Guest) error { return r.socket.Close(context.Background()) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, Disk{})
			g, q := r.connect(vhosttest.Options{})
			r.chunks.hold(everything)
			addWrites(g, 5)
			until(t, "the writes wait", func() bool { return r.chunks.waiting() == 5 })
			must(t, errors.Join(g.ShareMemory(), g.StartLog())) // neither has to wait
			ended := make(chan error, 1)
			go func() { ended <- end(r, g) }()
			wantNoAnswer(t, q)
			if len(ended) > 0 {
				t.Fatal("it has not waited")
			}
			r.chunks.release(nil)
			must(t, <-ended)
			for range 5 {
				if !q.HasAnswer() {
					t.Fatal("an answer is missing")
				}
				r.collect(q, 1)
			}
			addWrites(g, 1)
			wantNoAnswer(t, q)
		})
	}
}

func TestDirtyLogHasEveryPageThatTheGatewayHasChanged(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	fill(g.Memory[g.DataAt:][:2*mib], 1)
	r.want(q, wire.StatusOK, wire.TypeWrite, 0, data(g, 0, 2*mib))
	must(t, g.StartLog())
	for round := range 2 {
		must(t, g.Stop())
		q.Add(3, ioOrder{Type: wire.TypeRead, Sector: uint64(round), Data: []span{data(g, 4*mib-1, 2), data(g, 7*mib+5, 2*mib-1026)}})
		q.Add(9, ioOrder{Type: wire.TypeGetID, Data: []span{data(g, 12*mib+round*mib, 20)}})
		q.Show()
		before := slices.Clone(g.Memory)
		if round == 0 {
			clear(g.Log)
			must(t, g.Start())
		} else { // as QEMU reconnects during a migration: the queues start, and then the log comes
			must(t, g.Connect(r.path))
			wantNoAnswer(t, q)
			before = slices.Clone(g.Memory)
			clear(g.Log)
			must(t, g.StartLog())
		}
		until(t, "a request is answered", q.HasAnswer)
		must(t, g.Stop())
		changed := 0
		for page := range len(before) / 4096 {
			if !bytes.Equal(before[page*4096:][:4096], g.Memory[page*4096:][:4096]) {
				changed++
				if g.Log[page/8]>>(page%8)&1 == 0 {
					t.Fatalf("round %d: page %d has changed unnoticed", round, page)
				}
			}
		}
		r.collect(q, 2)
		if changed < 512 {
			t.Errorf("only %d pages have changed", changed)
		}
	}
}

func TestRunningGuestWaitsForItsVolumeAndNeverGetsAnother(t *testing.T) {
	r, ctx := newRig(t, Disk{}), context.Background()
	g, q := r.connect(vhosttest.Options{})
	r.want(q, wire.StatusOK, wire.TypeFlush, 0)
	rename := func(from, to string) {
		g.Disconnect()
		until(t, "the volume is closed", func() bool { return r.socket.Clients() == 0 })
		_, err := r.gw.RenameVolume(ctx, from, to)
		must(t, err)
	}
	rename("v", "own")
	must(t, g.Connect(r.path))
	addWrites(g, 1)
	until(t, "there is a problem", func() bool { return len(r.problems()) > 0 })
	testkit.ExpectProblem(t, r.problems(), problem.VolumeStalled, "v")

	r.create("v")
	until(t, "the volume is open", func() bool { return len(r.gw.Status().Exports) > 0 })
	r.wantComplaint("another volume of this name")
	wantNoAnswer(t, q)
	rename("v", "other")
	rename("own", "v")
	must(t, g.Connect(r.path))
	r.collect(q, 1)
	if len(r.problems()) > 0 {
		t.Errorf("%v is left", r.problems())
	}
}

func TestNewGuestIsRefusedWithoutItsVolume(t *testing.T) {
	r := newRig(t, Disk{})
	_, err := r.gw.RemoveVolume(context.Background(), "v", false)
	must(t, err)
	g := r.guest(vhosttest.Options{})
	must(t, g.Dial(r.path))
	if _, err := g.Config(); err == nil {
		t.Error("it has got a size")
	}
	r.wantComplaint("curve-nbd volume recover")
}
