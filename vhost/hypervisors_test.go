package vhost

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// startQueue starts the first queue of a guest that is connected, without any other message.
func startQueue(g *vhosttest.Guest, base uint32) error {
	q := g.Queues[0]
	return errors.Join(
		g.Send(wire.SetVringNum, nil, uint32(0), uint32(vhosttest.QueueSize)), g.Send(wire.SetVringBase, nil, uint32(0), base),
		g.Send(wire.SetVringAddr, nil, ringsAt(clientBase)), g.Send(wire.SetVringCall, []int{q.Call}, uint64(0)),
		g.Send(wire.SetFeatures, nil, g.Features), g.Send(wire.SetVringKick, []int{q.Kick}, uint64(0)), g.Sync())
}

// clientBase and ringsAt repeat the layout of a vhosttest.Guest.
const clientBase = 1 << 40

func ringsAt(at uint64) wire.VringAddr {
	return wire.VringAddr{Desc: at, Avail: at + 4*kib, Used: at + 8*kib}
}

// newArea asks for an in-flight area, and sets it.
func (r *rig) newArea(g *vhosttest.Guest, queueSize uint16) wire.Message {
	area, err := g.Ask(wire.GetInflightFD, nil, wire.Inflight{Queues: 1, QueueSize: queueSize})
	r.t.Cleanup(area.Close)
	must(r.t, errors.Join(err, g.Send(wire.SetInflightFD, area.Files, area.Body)))
	return area
}

func TestQueueThatIsLargerThanAnnouncedOutlivesItsGateway(t *testing.T) {
	r := newRig(t, Disk{})
	g := r.guest(vhosttest.Options{})
	must(t, g.Dial(r.path))
	area := r.newArea(g, 8)
	must(t, errors.Join(g.ShareMemory(), startQueue(g, 0)))
	r.chunks.hold(func(op *backend.Op) bool { return op.Off == 20*4096 })
	addWrites(g, 30)
	r.collect(g.Queues[0], 29)
	until(t, "one write waits", func() bool { return r.chunks.waiting() == 1 })
	r.chunks.release(backend.ErrClosed)
	must(t, errors.Join(g.Dial(r.path), g.Send(wire.SetInflightFD, area.Files, area.Body), g.ShareMemory(), startQueue(g, 29)))
	if slots := r.collect(g.Queues[0], 1); slots[0] != 20 {
		t.Errorf("slot %d is served again", slots[0])
	}
}

func TestClientThatGivesUpBeforeItSharesMemoryIsAProblem(t *testing.T) {
	r := newRig(t, Disk{})
	g := r.guest(vhosttest.Options{})
	for _, starts := range []bool{false, true} {
		must(t, g.Dial(r.path))
		if starts {
			r.newArea(g, vhosttest.QueueSize)
		}
		g.Finish()
		until(t, "the connection has ended", func() bool { return r.socket.Clients() == 0 })
		if starts != (len(r.problems()) > 0) {
			t.Fatalf("it has begun to start the disk: %t; the problems are %v", starts, r.problems())
		}
	}
	r.wantComplaint("not shared")
}

func enable(g *vhosttest.Guest, on uint32) error {
	return errors.Join(g.Send(wire.SetVringEnable, nil, wire.VringState{Number: on}), g.Sync())
}

func TestDisabledQueueHasAnsweredAllItsRequests(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	r.chunks.hold(everything)
	for slot := range 20 {
		q.Add(slot, ioOrder{Type: wire.TypeWrite, Data: []span{data(g, 0, mib)}})
	}
	q.Show()
	until(t, "writes wait for the store and in the ring", func() bool { return r.chunks.waiting() == 8 })
	must(t, g.Send(wire.SetVringEnable, nil, wire.VringState{}))
	until(t, "the queue is disabled", r.socket.conns()[0].slots[0].Load().signals.disabled.Load)
	r.chunks.release(nil)
	must(t, g.Sync())
	for i := range 20 {
		if !q.HasAnswer() {
			t.Fatalf("only %d requests are answered", i)
		}
		r.collect(q, 1)
	}
	addWrites(g, 1)
	wantNoAnswer(t, q)
	must(t, enable(g, 1))
	r.collect(q, 1)
}

// cloud-hypervisor restores a queue with the index of the available ring as its base.
func TestRequestsBeforeTheBaseAreNotSkipped(t *testing.T) {
	r := newRig(t, Disk{})
	g := r.guest(vhosttest.Options{})
	addWrites(g, 3)
	must(t, g.Dial(r.path))
	r.newArea(g, vhosttest.QueueSize)
	must(t, errors.Join(g.ShareMemory(), startQueue(g, 3)))
	r.collect(g.Queues[0], 3)
}

// bareClient sends single messages, and asks for a reply to each.
type bareClient struct {
	*net.UnixConn
	t testing.TB
}

func (r *rig) dial() bareClient {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: r.path})
	must(r.t, err)
	r.t.Cleanup(func() { _ = conn.Close() })
	return bareClient{conn, r.t}
}

func (c bareClient) ask(kind wire.Kind, files []int, values ...any) []byte {
	c.t.Helper()
	must(c.t, wire.Message{Kind: kind, Flags: wire.FlagNeedReply, Body: wire.Body(values...), Files: files}.Write(c.UnixConn))
	reply, err := wire.Read(c.UnixConn)
	must(c.t, err)
	return reply.Body
}

func TestCloudHypervisorGetsTheRepliesOfItsVersion(t *testing.T) {
	log := wire.Log{Size: 4096}
	for protocol, wantLog := range map[uint64][]byte{wire.ProtocolLog: make([]byte, 8), wire.ProtocolLog | wire.ProtocolDeviceState: wire.Body(log)} {
		r := newRig(t, Disk{})
		ask := r.dial().ask
		offered, _ := wire.Decode[uint64](ask(wire.GetProtocolFeatures, nil))
		ask(wire.SetProtocolFeatures, nil, offered&protocol)
		asked := wire.ConfigRange{Offset: 256, Size: 8}
		if got := ask(wire.GetConfig, nil, asked, uint64(0)); !bytes.Equal(got, wire.Body(asked, uint64(volumeSize/512))) {
			t.Errorf("the configuration is %x", got)
		}
		r.replace(context.Background())
		if got := ask(wire.SetLogBase, []int{r.guest(vhosttest.Options{}).File}, log); !bytes.Equal(got, wantLog) {
			t.Errorf("with the features %x, the reply about the log is %x", protocol, got)
		}
		from, to, err := os.Pipe()
		must(t, err)
		accepted := ask(wire.SetDeviceStateFD, []int{int(to.Fd())}, uint64(0))
		must(t, to.Close())
		state, err := io.ReadAll(from)
		must(t, errors.Join(err, from.Close()))
		if got := append(accepted, ask(wire.CheckDeviceState, nil)...); len(state) > 0 || !bytes.Equal(got, wire.Body(uint64(wire.NoStateFile), uint64(0))) {
			t.Errorf("the state is %x, and the replies are %x", state, got)
		}
	}
}

func TestDiscardsAreAlignedAsWindowsNeedsIt(t *testing.T) {
	g, _ := newRig(t, Disk{}).connect(vhosttest.Options{})
	if c, err := g.Config(); err != nil || c.DiscardAlignment*wire.SectorSize != 32*kib {
		t.Errorf("got %+v, %v", c, err)
	}
}
