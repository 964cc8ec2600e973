package vhost

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// scatter returns spans of n bytes in all, with odd sizes and gaps. Some cross the border between the guest's regions.
func scatter(g *vhosttest.Guest, rng *rand.Rand, n int) (all []span) {
	most := max(n/(1+rng.IntN(400)), 1)
	for at := 8*mib - rng.IntN(n+1); n > 0; {
		size := min(n, most/2+rng.IntN(most)+1)
		all, at, n = append(all, data(g, at, size)), at+size+rng.IntN(9), n-size
	}
	return all
}

func TestAnySequenceOfRequestsLeavesWhatAPlainArrayWould(t *testing.T) {
	for seed, without := range []uint64{0, wire.FeatureEventIndex, 0, wire.FeatureEventIndex} {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			r, rng, model := newRig(t, Disk{}), rand.New(rand.NewPCG(uint64(seed), 0)), make([]byte, volumeSize)
			r.chunks.away.Store(seed >= 2)
			g, q := r.connect(vhosttest.Options{Without: without})
			for step := range 150 {
				n := 512 * (1 + rng.IntN([]int{8, 300, 6000}[rng.IntN(3)]))
				off := 14*mib + 512*rng.IntN(8000) // around the end of the first chunk
				part, sector, spans := model[off:off+n], uint64(off/512), scatter(g, rng, n)
				switch rng.IntN(6) {
				case 0, 1:
					rest := fill(part, byte(step))
					for _, s := range spans {
						rest = rest[copy(bytesOf(g, s), rest):]
					}
					r.want(q, wire.StatusOK, wire.TypeWrite, sector, spans...)
				case 2:
					clear(part)
					r.want(q, wire.StatusOK, wire.TypeWriteZeroes, 0, blockRange(g, sector, uint32(n/512), uint32(step%2)))
					r.want(q, wire.StatusOK, wire.TypeFlush, 0)
				default:
					answer, got := r.want(q, wire.StatusOK, wire.TypeRead, sector, spans...), []byte{}
					for _, s := range spans {
						got = append(got, bytesOf(g, s)...)
					}
					if !bytes.Equal(got, part) || answer.Written != n+1 {
						t.Fatalf("step %d: a read of %d bytes at %d has other data, or says %d bytes", step, n, off, answer.Written)
					}
				}
			}
			if !bytes.Equal(r.stored(14*mib, mib), model[14*mib:15*mib]) {
				t.Error("the volume has other data than the guest")
			}
		})
	}
}

func TestWrongRequestsFailAndChangeNothing(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	const last = volumeSize/512 - 1
	fill(g.Memory[g.DataAt:][:4*mib], 1)
	r.want(q, wire.StatusIOError, wire.TypeWrite, last, data(g, 0, 1024))
	r.want(q, wire.StatusIOError, wire.TypeWrite, last-2*mib/512, data(g, 0, 3*mib))
	r.want(q, wire.StatusIOError, wire.TypeWrite, 1<<55, data(g, 0, 512)) // which is 0 if it overflows
	r.want(q, wire.StatusIOError, wire.TypeWrite, 0, data(g, 0, 100))
	r.want(q, wire.StatusIOError, wire.TypeDiscard, 0, blockRange(g, last, 2, 0))
	r.want(q, wire.StatusIOError, wire.TypeDiscard, 0, data(g, 0, 8))
	r.want(q, wire.StatusUnsupported, wire.TypeDiscard, 0, blockRange(g, 0, 8, wire.FlagUnmap))
	r.want(q, wire.StatusUnsupported, wire.TypeWriteZeroes, 0, blockRange(g, 0, 8, 0), blockRange(g, 0, 8, 0))
	r.want(q, wire.StatusUnsupported, 14, 0)
	if stored := r.stored(0, volumeSize); slices.Max(stored) != 0 || len(r.problems()) > 0 || len(r.gw.Troubles()) > 0 {
		t.Errorf("the volume has changed, or there are the troubles %v and %v", r.problems(), r.gw.Troubles())
	}
	r.want(q, wire.StatusIOError, wire.TypeWrite, 0, data(g, 0, 512), span{Address: len(g.Memory) - 256, Len: 512})
	r.want(q, wire.StatusIOError, wire.TypeRead, 0, span{Address: -256, Len: 512})
	r.wantComplaint("also what is hot-plugged")
	r.want(q, wire.StatusOK, wire.TypeWrite, last, data(g, 0, 512))
}

func TestRequestsCarryTheirFlagsAndADiscardFreesSpace(t *testing.T) {
	r := newRig(t, Disk{Shared: true})
	r.chunks.away.Store(true)
	g, q := r.connect(vhosttest.Options{})
	old, oldQueue := r.connect(vhosttest.Options{Without: wire.FeatureFlush})
	wantLast := func(kind backend.OpKind, flags backend.Flags) {
		t.Helper()
		r.chunks.mu.Lock()
		defer r.chunks.mu.Unlock()
		if got := &r.chunks.last; got.Kind != kind || got.Flags != flags {
			t.Errorf("the store has got %v with flags %b, want %v with %b", got.Kind, got.Flags, kind, flags)
		}
	}
	r.want(q, wire.StatusOK, wire.TypeWrite, 0, data(g, 0, mib))
	wantLast(backend.OpWrite, 0)
	r.want(q, wire.StatusOK, wire.TypeFlush, 0)
	wantLast(backend.OpFlush, 0)
	r.want(oldQueue, wire.StatusOK, wire.TypeWrite, 0, data(old, 0, 512))
	wantLast(backend.OpWrite, backend.FlagFUA)
	r.want(q, wire.StatusOK, wire.TypeWriteZeroes, 0, blockRange(g, 0, 8, 0))
	wantLast(backend.OpZero, backend.FlagNoHole)
	r.want(q, wire.StatusOK, wire.TypeDiscard, 0, blockRange(g, 0, mib/512, 0))
	if used, err := r.gw.Usage(context.Background(), "v"); used != 0 || err != nil {
		t.Errorf("%d bytes are used, %v", used, err)
	}
}

func TestGuestSeesTheSettingsOfItsDisk(t *testing.T) {
	r := newRig(t, Disk{ReadOnly: true, BlockSize: 4096, Serial: "data"})
	g, q := r.connect(vhosttest.Options{})
	if c, err := g.Config(); err != nil || c.Sectors != volumeSize/512 || c.BlockSize != 4096 || g.Features&wire.FeatureReadOnly == 0 {
		t.Errorf("got %+v, %v, and the features %b", c, err, g.Features)
	}
	r.want(q, wire.StatusIOError, wire.TypeWrite, 0, data(g, 0, 4096))
	r.want(q, wire.StatusIOError, wire.TypeDiscard, 0, blockRange(g, 0, 8, 0))
	r.want(q, wire.StatusOK, wire.TypeRead, 0, data(g, 0, 4096))
	serialOf := func(d Disk) string {
		_, path := r.serve(d)
		g := r.guest(vhosttest.Options{})
		must(t, g.Connect(path))
		r.want(g.Queues[0], wire.StatusOK, wire.TypeGetID, 0, data(g, 0, 20))
		return string(bytes.TrimRight(bytesOf(g, data(g, 0, 20)), "\x00"))
	}
	r.create("w")
	given, v, again, w := serialOf(r.socket.disk), serialOf(Disk{Volume: "v"}), serialOf(Disk{Volume: "v"}), serialOf(Disk{Volume: "w"})
	if given != "data" || len(v) != 20 || v != again || v == w {
		t.Errorf("the serial numbers are %q, %q, %q and %q", given, v, again, w)
	}
}

func TestQueuesThatAskForMoreThanTheClientsMemoryAllGetOn(t *testing.T) {
	r := newRig(t, Disk{})
	g, _ := r.connect(vhosttest.Options{Queues: 4, Data: 4 * 16 * 3 * mib / 2})
	r.chunks.hold(everything)
	var loads sync.WaitGroup
	for i, q := range g.Queues {
		loads.Go(func() {
			if _, err := q.Run(vhosttest.Load{Write: i > 0, Size: 3 * mib / 2, Span: volumeSize, Depth: 16, For: 50 * time.Millisecond}); err != nil {
				t.Error(err)
			}
		})
	}
	until(t, "the limit is reached", func() bool { return r.gw.Status().InFlightBytes >= gateway.ClientMaxBytes })
	if s := r.gw.Status(); s.InFlightBytes > gateway.ClientMaxBytes || !s.Exports[0].Clients[0].Vhost {
		t.Errorf("the status is %+v", s)
	}
	r.chunks.release(nil)
	loads.Wait()
	until(t, "each request is counted once", func() bool {
		e := r.gw.Status().Exports[0]
		return e.Writes >= 48 && e.WriteBytes == e.Writes*3*mib/2
	})
}

func TestGuestHearsOfGrowthAlsoIfThatCameWhileItWasAway(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	grow := func(size int64) error {
		_, err := r.gw.ResizeVolume(context.Background(), "v", size)
		return err
	}
	_, err := g.Config()
	must(t, err)
	must(t, g.AwaitGrowth(func() error { return grow(2*volumeSize + 100) }))
	if c, err := g.Config(); err != nil || c.Sectors != 2*volumeSize/512+1 {
		t.Errorf("got %+v, %v", c, err)
	}
	r.want(q, wire.StatusOK, wire.TypeWrite, 2*volumeSize/512, data(g, 0, 512))
	g.Disconnect()
	must(t, grow(3*volumeSize))
	must(t, g.Dial(r.path))
	must(t, g.AwaitGrowth(g.Start))
}
