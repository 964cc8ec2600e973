package vhost

import (
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// fuzz lets a guest with some requests in its ring do harm. Afterwards the gateway must have freed all that the guest
// had, and the guest of another volume must be served and have its data.
func fuzz(f *testing.F, harm func(g *vhosttest.Guest, input []byte)) {
	r := newRig(f, Disk{})
	r.create("other")
	_, path := r.serve(Disk{Volume: "other"})
	other := r.guest(vhosttest.Options{Data: mib})
	must(f, other.Connect(path))
	own := slices.Clone(fill(bytesOf(other, data(other, 0, 4096)), 1))
	r.want(other.Queues[0], wire.StatusOK, wire.TypeWrite, 0, data(other, 0, 4096))
	files, _ := r.server.quota.InFlight()
	f.Fuzz(func(t *testing.T, input []byte) {
		r := *r
		r.t = t
		r.chunks.away.Store(len(input)%2 == 1)
		g, q := r.connect(vhosttest.Options{Data: 4 * mib})
		r.want(q, wire.StatusOK, wire.TypeFlush, 0)
		q.Add(0, ioOrder{Type: wire.TypeWrite, Data: []span{data(g, 0, 512), data(g, 512, 512)}})
		q.Add(1, ioOrder{Type: wire.TypeRead, Data: []span{data(g, 4096, mib+512)}})
		q.Add(2, ioOrder{Type: wire.TypeDiscard, Data: []span{blockRange(g, 0, 8, 0)}})
		harm(g, input)
		g.Disconnect()
		until(t, "the connection has ended", func() bool { return r.socket.Clients() == 0 })
		r.want(other.Queues[0], wire.StatusOK, wire.TypeRead, 0, data(other, 4096, 4096))
		if !slices.Equal(bytesOf(other, data(other, 4096, 4096)), own) {
			t.Fatal("the other volume has changed")
		}
		if left, _ := r.server.quota.InFlight(); left != files || r.gw.Status().InFlightRequests > 0 {
			t.Fatalf("%d files have become %d, or a buffer is lost", files, left)
		}
	})
}

// FuzzRings reads its input as edits of three bytes: a part of the queue, an offset, and a value. It makes them before
// the gateway looks, again while it serves, and again before a reconnect.
func FuzzRings(f *testing.F) {
	f.Add([]byte{})
	f.Add([]byte{0, 12, 5, 3, 28, 3, 1, 4, 1})
	f.Add([]byte{4, 24, 0xff, 4, 27, 0xff, 2, 2, 7, 6, 0, 13})
	fuzz(f, func(g *vhosttest.Guest, input []byte) {
		q := g.Queues[0]
		parts := [][]byte{q.Rings, q.Rings[4096:], q.Rings[8192:], q.Table(0), q.Table(1), q.Table(2), g.Memory[len(q.Rings):], bytesOf(g, data(g, 4*mib-kib, kib))}
		edit := func(mask byte) {
			for e := range slices.Chunk(input[:len(input)/3*3], 3) {
				parts[int(e[0])%len(parts)][e[1]] = e[2] ^ mask&e[0]
			}
			_, _ = unix.Write(q.Kick, wire.Body(uint64(1)))
		}
		edit(0)
		q.Show()
		_ = g.Sync()
		edit(0xf8)
		if g.Stop() == nil && g.Start() == nil {
			edit(0)
			_ = g.Stop()
		}
	})
}

// FuzzMessages reads its input as messages: a kind, a choice of descriptors, a length, and the body.
func FuzzMessages(f *testing.F) {
	seed := func(kind wire.Kind, files byte, values ...any) {
		body := wire.Body(values...)
		f.Add(append([]byte{byte(kind), files, byte(len(body))}, body...))
	}
	seed(wire.SetMemTable, 1, wire.MemTable{Count: 1}, wire.Region{Size: 4 * mib, Client: 1 << 40})
	seed(wire.SetMemTable, 1, wire.MemTable{Count: 1}, wire.Region{Guest: 1 << 32, Size: 4096, Offset: 1})
	seed(wire.AddMemReg, 1, wire.MemSlot{Region: wire.Region{Guest: 1 << 32, Size: 4096}})
	seed(wire.RemMemReg, 1, wire.MemSlot{Region: wire.Region{Size: 4096, Client: 1 << 40}})
	seed(wire.SetDeviceStateFD, 1, uint64(1))
	seed(wire.SetVringEnable, 0, uint64(0))
	seed(wire.SetLogBase, 1, wire.Log{Size: 5, Offset: 4092})
	seed(wire.SetInflightFD, 1, wire.Inflight{Size: 4096, Queues: 1, QueueSize: 128})
	seed(wire.GetInflightFD, 0, wire.Inflight{Queues: 9, QueueSize: 8})
	seed(wire.SetVringAddr, 0, wire.VringAddr{Flags: 1, Desc: 1 << 40, Avail: 1 << 40, Used: 1 << 40, Log: 1<<64 - 2})
	seed(wire.SetVringKick, 2, uint64(0))
	seed(wire.SetVringCall, 3, uint64(1))
	seed(wire.SetFeatures, 0, uint64(wire.FeatureLogAll))
	seed(wire.GetVringBase, 0, uint64(0))
	seed(wire.GetConfig, 0, wire.ConfigRange{Offset: 250, Size: 6})
	fuzz(f, func(g *vhosttest.Guest, input []byte) {
		q := g.Queues[0]
		files := [][]int{nil, {g.File}, {q.Kick}, {q.Call}, {g.File, g.File}}
		q.Show()
		for sent := 0; len(input) >= 3 && sent < 50; sent++ { // the replies must fit into the socket
			body := input[3:min(3+int(input[2]), len(input))]
			_ = g.Send(wire.Kind(input[0]%44), files[int(input[1])%len(files)], body)
			input = input[3+len(body):]
		}
		g.Finish()
	})
}
