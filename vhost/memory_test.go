package vhost

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// changeSlot adds or removes a range of the guest's memory.
func changeSlot(g *vhosttest.Guest, kind wire.Kind, from, to int) error {
	r := wire.Region{Guest: uint64(from), Size: uint64(to - from), Client: clientBase + uint64(from)}
	if kind == wire.RemMemReg {
		return errors.Join(g.Send(kind, nil, wire.MemSlot{Region: r}), g.Sync())
	}
	r.Offset = r.Guest
	return errors.Join(g.Send(kind, []int{g.File}, wire.MemSlot{Region: r}), g.Sync())
}

func TestAllMemorySlotsOutliveAHandOver(t *testing.T) {
	r := newRig(t, Disk{})
	g := r.guest(vhosttest.Options{})
	must(t, errors.Join(g.Dial(r.path), changeSlot(g, wire.AddMemReg, 0, g.DataAt), startQueue(g, 0)))
	all := data(g, 0, (guest.MaxRegions-1)*4096)
	for at := all.Address; at < all.Address+all.Len; at += 4096 {
		must(t, changeSlot(g, wire.AddMemReg, at, at+4096))
	}
	r.replace(context.Background())
	want := fill(bytesOf(g, all), 1)
	r.want(g.Queues[0], wire.StatusOK, wire.TypeWrite, 0, all)
	if !bytes.Equal(r.stored(0, all.Len), want) {
		t.Error("the volume lacks the data")
	}
	if changeSlot(g, wire.AddMemReg, all.Address+all.Len, len(g.Memory)) == nil {
		t.Fatal("a further region is accepted")
	}
	r.wantComplaint("512 regions")
}

func TestRequestsWaitWhileARegionIsRemovedAndAddedAgain(t *testing.T) {
	for i, name := range []string{"the rings", "the descriptors and the status", "the payload"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, Disk{})
			g := r.guest(vhosttest.Options{})
			q := g.Queues[0]
			edges := []int{0, len(q.Rings), g.DataAt, len(g.Memory)}
			must(t, g.Dial(r.path))
			for i := range 3 {
				must(t, changeSlot(g, wire.AddMemReg, edges[i], edges[i+1]))
			}
			must(t, startQueue(g, 0))
			want := fill(bytesOf(g, data(g, mib, 4096)), 9)
			r.want(q, wire.StatusOK, wire.TypeWrite, 80, data(g, mib, 4096))
			r.chunks.hold(everything)
			q.Add(9, ioOrder{Type: wire.TypeRead, Sector: 80, Data: []span{data(g, 2*mib, 4096)}})
			q.Show()
			until(t, "the read waits", func() bool { return r.chunks.waiting() == 1 })
			must(t, changeSlot(g, wire.RemMemReg, edges[i], edges[i+1]))
			r.chunks.release(nil)
			q.Add(8, ioOrder{Type: wire.TypeDiscard, Data: []span{blockRange(g, 800, 8, 0)}})
			addWrites(g, 2)
			wantNoAnswer(t, q)
			if i > 0 {
				r.replace(context.Background())
			}
			must(t, changeSlot(g, wire.AddMemReg, edges[i], edges[i+1]))
			r.collect(q, 4)
			if !bytes.Equal(bytesOf(g, data(g, 2*mib, 4096)), want) || len(r.problems()) > 0 {
				t.Errorf("the read has other data, or there are the problems %v", r.problems())
			}

			must(t, changeSlot(g, wire.RemMemReg, g.DataAt, len(g.Memory)))
			c := r.socket.conns()[0]
			_ = c.change(func() error {
				c.remapUntil = time.Time{}
				return nil
			})
			r.want(q, wire.StatusIOError, wire.TypeRead, 0, data(g, 0, 512))
		})
	}
}

// libblkio packs its rings, and has no event index by default.
func TestRingWithoutAnEventIndexMayEndWithItsRegion(t *testing.T) {
	r := newRig(t, Disk{})
	g := r.guest(vhosttest.Options{Without: wire.FeatureEventIndex})
	end := int(ringsAt(0).Used) + 4 + 8*vhosttest.QueueSize
	must(t, errors.Join(g.Dial(r.path), changeSlot(g, wire.AddMemReg, 0, end), changeSlot(g, wire.AddMemReg, end, len(g.Memory)), startQueue(g, 0)))
	r.want(g.Queues[0], wire.StatusOK, wire.TypeRead, 0, data(g, 0, 512))
}

func TestClientThatMissesTheReconnectKeepsItsMemorySlots(t *testing.T) {
	r := newRig(t, Disk{})
	g := r.guest(vhosttest.Options{})
	q, at := g.Queues[0], uint64(uintptr(unsafe.Pointer(&g.Memory[0])))
	must(t, g.Dial(r.path))
	area := r.newArea(g, vhosttest.QueueSize)
	must(t, errors.Join(g.Send(wire.AddMemReg, []int{g.File}, wire.MemSlot{Region: wire.Region{Size: uint64(len(g.Memory)), Client: at}}), g.Sync()))
	g.Disconnect()
	for range 2 {
		conn := r.dial()
		conn.ask(wire.SetFeatures, nil, g.Features)
		conn.ask(wire.SetInflightFD, area.Files, area.Body)
		conn.ask(wire.SetVringNum, nil, wire.VringState{Number: vhosttest.QueueSize})
		conn.ask(wire.SetVringAddr, nil, ringsAt(at))
		conn.ask(wire.SetVringCall, []int{q.Call}, uint64(0))
		conn.ask(wire.SetVringKick, []int{q.Kick}, uint64(0))
		r.want(q, wire.StatusOK, wire.TypeWrite, 0, data(g, 0, 512))
		r.replace(context.Background())
		r.want(q, wire.StatusOK, wire.TypeWrite, 0, data(g, 0, 512))
		must(t, conn.Close())
	}
}

func TestOnlyAQEMUThatHasNoUseForSlotsGetsNone(t *testing.T) {
	const backend = " -object memory-backend-memfd"
	for line, want := range map[string]bool{
		"/usr/bin/qemu-system-x86_64 -m 4G" + backend: false,
		"/usr/libexec/qemu-kvm -m 4G":                 false,
		"qemu-system-x86_64 -m 4G,slots=8,maxmem=8G":  true,
		"kvm" + strings.Repeat(backend, 8):            true,
		"qemu-system-aarch64 -readconfig vm.conf":     true,
		"cloud-hypervisor":                            true,
		"":                                            true,
	} {
		r := newRig(t, Disk{})
		r.pretend(line)
		conn := r.dial()
		offered := func() bool {
			features, _ := wire.Decode[uint64](conn.ask(wire.GetProtocolFeatures, nil))
			return features&wire.ProtocolMemSlots != 0
		}
		if offered() != want {
			t.Errorf("%q is offered slots: %t", line, !want)
		}
		conn.ask(wire.SetOwner, nil)
		if !offered() {
			t.Errorf("libblkio within %q is offered no slots", line)
		}
	}
}

// pretend gives the rig a socket whose clients seem to have a command line.
func (r *rig) pretend(line string) {
	r.server.hypervisorOf = func(int) hypervisor { return parseCommandLine(strings.ReplaceAll(line, " ", "\x00")) }
	r.socket, r.path = r.serve(r.socket.disk)
}

func FuzzCommandLine(f *testing.F) {
	f.Add("kvm\x00-m\x004G,maxmem=8G\x00")
	f.Fuzz(func(t *testing.T, line string) {
		if h := parseCommandLine(line); h.hasPlainMemory && !h.isQEMU {
			t.Errorf("got %+v", h)
		}
	})
}
