package multipath_test

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	iscsi "github.com/opencurve/curve-nbd/iscsi/target"
	nvme "github.com/opencurve/curve-nbd/nvme/target"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

var must = testkit.Must

type replies chan struct{}

func (r replies) Replied(forward.Frame, error) { r <- struct{}{} }

// Whatever another gateway sends, the owner must answer or end the link, and give all memory back.
func FuzzForwardedRequests(f *testing.F) {
	for _, seed := range []struct {
		overNVMe  bool
		head      string
		out, room uint32
	}{
		{false, "0000" + "00001000" + "00000000" + "00000000" + "2a000000000000000800", 4096, 0},
		{false, "0000" + "00000000" + "00500000" + "00400000" + "28000000000000280000", 0, 1 << 20},
		{false, "0500" + "00000000" + "00000000" + "00000000", 0, 0},
		{true, fmt.Sprintf("%02x", byte(backend.OpWrite)) + "000002" + "0000000000000000" + "0010000000000000", 4096, 0},
		{true, fmt.Sprintf("%02x", byte(backend.OpTrim)) + "000002" + "0000000000000000" + "0010000000000000", 16, 0},
	} {
		head, _ := hex.DecodeString(seed.head)
		f.Add(seed.overNVMe, uint8(1), head, make([]byte, seed.out), seed.room)
	}
	f.Add(true, uint8(7), []byte{}, []byte(`{"Volume":"v","Copysets":[1]}`), uint32(0))
	f.Fuzz(func(t *testing.T, overNVMe bool, kind uint8, head, out []byte, room uint32) {
		store, err := embedded.OpenMemory(embedded.Options{})
		must(t, err)
		ctx, mesh := t.Context(), &multipath.Mesh{Scale: func() timing.Scale { return timing.MaxScale }}
		g, r := gateway.New(store.Meta(), store.Chunks(), gateway.Options{}), registry.New(store.Meta(), registry.Options{Logger: slog.New(slog.DiscardHandler)})
		v, err := g.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 8 << 20, Geometry: backend.Geometry{BlockSize: 512}})
		must(t, err)
		scsiServer, nvmeServer := iscsi.NewServer(g, r, iscsi.Options{Mesh: mesh}), nvme.NewServer(g, r, nvme.Options{Mesh: mesh})
		l, err := net.Listen("unix", "@"+rand.Text())
		must(t, err)
		go mesh.Serve(l)
		conn, err := net.Dial("unix", l.Addr().String())
		must(t, err)
		link := forward.NewClient(forward.NewLink(ctx, conn, time.Minute))
		frame, err := multipath.OpenLane(ctx, link, map[bool]string{false: "iscsi", true: "nvme"}[overNVMe], v.ID, fmt.Appendf(nil, `{"Volume":"v","ID":%d}`, uint64(v.ID)))
		must(t, err)
		frame.Kind, frame.Head, frame.Data = forward.Kind(kind), head[:min(len(head), forward.MaxHead)], [][]byte{out}
		for range 2 { // a unit attention may end the first one
			const unanswered = 2
			if done := make(replies, 1); link.Call(&frame, [][]byte{make([]byte, room%(forward.MaxData+2))}, done) && kind != unanswered {
				<-done
			}
		}
		link.Close(nil)
		must(t, errors.Join(l.Close(), scsiServer.Shutdown(ctx), nvmeServer.Shutdown(ctx)))
		poll.Wait{Limit: time.Minute, Every: time.Millisecond}.Until(t, "all memory is back", func() bool { return g.Status().InFlightBytes == 0 })
		must(t, errors.Join(r.Close(), g.Close(ctx), store.Close()))
	})
}
