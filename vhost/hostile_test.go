package vhost

import (
	"errors"
	"math"
	"os"
	"sync"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

func TestGuestThatChangesItsBuffersInFlightLeavesNoBlockWithAWrongChecksum(t *testing.T) {
	store, err := embedded.Open(t.TempDir(), embedded.Options{})
	must(t, err)
	t.Cleanup(func() { must(t, store.Close()) })
	r := newRigOn(t, store.Meta(), store.Chunks(), Disk{})
	g, q := r.connect(vhosttest.Options{})
	const size, depth, used = 64 * kib, 8, 4 * mib
	var scribbler sync.WaitGroup
	done := make(chan struct{})
	defer scribbler.Wait()
	defer close(done)
	scribbler.Go(func() {
		for i := 0; ; i += 1021 {
			select {
			case <-done:
				return
			default:
				g.Memory[g.DataAt+i%(size*depth)]++
			}
		}
	})
	for _, write := range []bool{true, false} {
		_, err = q.Run(vhosttest.Load{Write: write, Size: size, Span: used, Depth: depth, For: 300 * time.Millisecond})
		must(t, err)
	}
	r.stored(0, used)
}

func TestTruncatedFileEndsOnlyItsOwnClient(t *testing.T) {
	for name, keep := range map[string]func(g *vhosttest.Guest) int{
		"the rings": func(*vhosttest.Guest) int { return 0 }, "the payload": func(g *vhosttest.Guest) int { return g.DataAt },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, Disk{Shared: true})
			other, otherQueue := r.connect(vhosttest.Options{})
			r.want(otherQueue, wire.StatusOK, wire.TypeWrite, 0, data(other, 0, 4096))
			g, q := r.connect(vhosttest.Options{})
			r.chunks.hold(everything)
			for slot := range 20 {
				q.Add(slot, ioOrder{Type: wire.TypeRead, Data: []span{data(g, 0, mib)}})
			}
			q.Show()
			until(t, "reads wait for the store and for buffers", func() bool { return r.chunks.waiting() == 8 })
			must(t, unix.Ftruncate(g.File, int64(keep(g))))
			r.chunks.release(nil)
			r.wantComplaint("truncated")
			until(t, "one client is left", func() bool { return r.socket.Clients() == 1 })
			r.want(otherQueue, wire.StatusOK, wire.TypeRead, 0, data(other, 0, 4096))
		})
	}
}

func TestDamagedQueueStandsStillUntilTheGuestResetsIt(t *testing.T) {
	const next, write, indirect = wire.DescNext, wire.DescWrite, wire.DescIndirect
	set := func(table []byte, i int, s span, flags, then int) {
		vhosttest.PutDescriptor(table[i*16:], s, flags, then)
	}
	for words, damage := range map[string]func(*vhosttest.Guest, *vhosttest.Queue){
		"or a loop":            func(g *vhosttest.Guest, q *vhosttest.Queue) { set(q.Rings, 0, data(g, 0, 16), next, 0) },
		"outside of its table": func(g *vhosttest.Guest, q *vhosttest.Queue) { set(q.Table(0), 1, data(g, 0, 512), next, 3) },
		"names another one":    func(g *vhosttest.Guest, q *vhosttest.Queue) { set(q.Table(0), 0, data(g, 0, 16), indirect, 0) },
		"no room for its stat": func(g *vhosttest.Guest, q *vhosttest.Queue) { set(q.Table(0), 2, data(g, 0, 1), 0, 0) },
		"the status of a requ": func(_ *vhosttest.Guest, q *vhosttest.Queue) { set(q.Table(0), 2, span{Address: -99, Len: 9}, write, 0) },
		"follows a buffer":     func(g *vhosttest.Guest, q *vhosttest.Queue) { set(q.Table(0), 0, data(g, 0, 16), write|next, 1) },
		"names descriptor 200": func(_ *vhosttest.Guest, q *vhosttest.Queue) { q.Offer(200) },
		"still in flight":      func(_ *vhosttest.Guest, q *vhosttest.Queue) { q.Offer(0) },
		"claims to have": func(_ *vhosttest.Guest, q *vhosttest.Queue) {
			for range vhosttest.QueueSize {
				q.Offer(0)
			}
		},
	} {
		t.Run(words, func(t *testing.T) {
			r := newRig(t, Disk{})
			g, q := r.connect(vhosttest.Options{Queues: 2})
			q.Add(0, ioOrder{Type: wire.TypeWrite, Data: []span{data(g, 0, 512)}})
			damage(g, q)
			q.Show()
			r.wantComplaint(words)
			r.want(g.Queues[1], wire.StatusOK, wire.TypeFlush, 0)
			must(t, g.Stop())
			rebooted, q := r.connect(vhosttest.Options{})
			r.want(q, wire.StatusOK, wire.TypeRead, 0, data(rebooted, 0, 512))
			if len(r.problems()) > 0 {
				t.Errorf("%v is left", r.problems())
			}
		})
	}
}

func TestBadMessageEndsItsConnectionWithTheCause(t *testing.T) {
	pipe := make([]int, 2)
	must(t, unix.Pipe2(pipe, unix.O_CLOEXEC))
	defer func() { _, _ = unix.Close(pipe[0]), unix.Close(pipe[1]) }()
	start := func(g *vhosttest.Guest, a wire.VringAddr) error {
		return errors.Join(g.Send(wire.SetVringNum, nil, uint32(0), uint32(8)), g.Send(wire.SetVringAddr, nil, a), g.Send(wire.SetVringKick, []int{g.Queues[0].Kick}, uint64(0)))
	}
	region := func(g *vhosttest.Guest, fd int, r wire.Region) error {
		return g.Send(wire.SetMemTable, []int{fd}, wire.MemTable{Count: 1}, r)
	}
	for words, send := range map[string]func(*vhosttest.Guest) error{
		"of type 99 is refused":  func(g *vhosttest.Guest) error { return g.Send(99, nil) },
		"no vhost-user message":  func(g *vhosttest.Guest) error { return g.Send(wire.SetConfig, nil, make([]byte, 5000)) },
		"4 bytes instead of 8":   func(g *vhosttest.Guest) error { return g.Send(wire.SetFeatures, nil, uint32(0)) },
		"packed rings":           func(g *vhosttest.Guest) error { return g.Send(wire.SetFeatures, nil, uint64(wire.FeaturePackedRing)) },
		"at most 256 queues":     func(g *vhosttest.Guest) error { return g.Send(wire.SetVringNum, nil, uint32(256), uint32(8)) },
		"more than 8 file":       func(g *vhosttest.Guest) error { return g.Send(wire.SetMemTable, append(make([]int, 8), g.File)) },
		"neither an eventfd":     func(g *vhosttest.Guest) error { return g.Send(wire.SetVringCall, pipe[1:], uint64(0)) },
		"is no eventfd":          func(g *vhosttest.Guest) error { return g.Send(wire.SetVringKick, pipe[:1], uint64(0)) },
		"a power of two":         func(g *vhosttest.Guest) error { return g.Send(wire.SetVringKick, []int{g.Queues[0].Kick}, uint64(0)) },
		"of a local file system": func(g *vhosttest.Guest) error { return region(g, pipe[0], wire.Region{Size: 4096}) },
		"no range of a file":     func(g *vhosttest.Guest) error { return region(g, g.File, wire.Region{Size: 1 << 30}) },
		"wraps around": func(g *vhosttest.Guest) error {
			return region(g, g.File, wire.Region{Guest: math.MaxUint64, Size: 4096})
		},
		"not shared: give QEMU a m": func(g *vhosttest.Guest) error { return start(g, wire.VringAddr{Desc: 4096, Avail: 8192, Used: 12288}) },
		"more memory or queues": func(g *vhosttest.Guest) error {
			return errors.Join(unix.Ftruncate(g.File, 9<<40), region(g, g.File, wire.Region{Size: 9 << 40}))
		},
		"not aligned": func(g *vhosttest.Guest) error {
			return errors.Join(region(g, g.File, wire.Region{Size: mib}), start(g, wire.VringAddr{Avail: 4096, Used: 8194}))
		},
		"with share=on": func(g *vhosttest.Guest) error { // as QEMU maps a memfd with share=off
			private, err := unix.Mmap(g.File, 0, mib, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
			t.Cleanup(func() { _ = unix.Munmap(private) })
			at := uint64(uintptr(unsafe.Pointer(&private[0])))
			return errors.Join(err, region(g, g.File, wire.Region{Size: mib, Client: at}), start(g, wire.VringAddr{Desc: at, Avail: at + 4096, Used: at + 8192}))
		},
	} {
		t.Run(words, func(t *testing.T) {
			r := newRig(t, Disk{})
			g := r.guest(vhosttest.Options{})
			must(t, g.Dial(r.path))
			must(t, send(g))
			if g.Sync() == nil {
				t.Fatal("the connection goes on")
			}
			r.wantComplaint(words)
		})
	}
}

func TestClientThatBlocksItsInterruptCannotKeepItsVolume(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	r.want(q, wire.StatusOK, wire.TypeFlush, 0)
	must(t, g.Stop())
	_, _ = unix.Read(q.Call, make([]byte, 8))
	_, err := unix.Write(q.Call, wire.Body(uint64(math.MaxUint64-1)))
	must(t, errors.Join(err, unix.SetNonblock(q.Call, false)))
	must(t, g.Send(wire.SetVringKick, []int{q.Kick}, uint64(0))) // a queue begins with an interrupt
	until(t, "the queue has started", func() bool {
		c := r.socket.conns()[0]
		return len(c.turns) > 0
	})
	g.Disconnect()
	until(t, "the connection has ended", func() bool { return r.socket.Clients() == 0 })
}

func TestConnectionsLeaveNoDescriptorOpen(t *testing.T) {
	r := newRig(t, Disk{})
	g := r.guest(vhosttest.Options{Queues: 3})
	open := func() int {
		must(t, errors.Join(g.Connect(r.path), g.StartLog(), g.Stop(), g.Start(), g.Send(wire.SetLogFD, []int{g.File}), g.Sync()))
		g.Disconnect()
		until(t, "the connection has ended", func() bool { return r.socket.Clients() == 0 })
		all, err := os.ReadDir("/proc/self/fd")
		must(t, err)
		return len(all)
	}
	if first, second := open(), open(); second > first {
		t.Errorf("%d descriptors have become %d", first, second)
	}
}
