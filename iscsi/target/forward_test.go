package target_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/iscsi"
)

// linked is a pair whose second gateway forwards to the first. It is drained, so the unit stays at the first.
type linked struct {
	*pair
	meshes [2]*multipath.Mesh
	direct *initiator
}

func newLinked(t *testing.T, base setup) *linked {
	t.Helper()
	l := new(linked)
	l.pair = newPairWith(t, base, func(side int, s *setup) {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		m := &multipath.Mesh{
			Name: s.gateway.Owner, Addresses: []string{listener.Addr().String()}, Scale: func() timing.Scale { return timing.MaxScale },
			Dial: func(ctx context.Context, address string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", address)
			},
		}
		var serving sync.WaitGroup
		serving.Go(func() { m.Serve(listener) })
		t.Cleanup(func() { listener.Close(); serving.Wait() })
		l.meshes[side], s.options.Mesh = m, m
	})
	l.drain(1, true)
	l.direct = l.path(0, initiatorName)
	return l
}

func (l *linked) drain(side int, on bool) []multipath.Remaining {
	left, err := l.meshes[side].Drain(l.t.Context(), "", &on)
	must(l.t, err)
	return left
}

func (l *linked) forwarded(name string) *initiator {
	i := l.path(1, name)
	eventually(l.t, "the path forwards", func() bool { return i.do(command{cdb: read10(0, 0)}).status == good })
	return i
}

// TimeScale keeps a busy machine from breaking the links between gateways.
func (l *link) TimeScale() int { return int(l.scale) }

func TestForwardedCommandsEndAsDirectOnesDo(t *testing.T) {
	alone := serve(t, setup{leaky: true}).login(t)
	forwarded, rnd := newLinked(t, setup{}).forwarded(otherName), rand.New(rand.NewPCG(1, 2))
	for n := range 400 {
		const read, write, writeVerify, verify, flush, writeSame, capacity, unknown = 0x28, 0x2a, 0x2e, 0x2f, 0x35, 0x41, 0x25, 0x20
		code, blocks := []byte{read, read, write, write, writeVerify, verify, flush, writeSame, capacity, unknown}[rnd.IntN(10)], rnd.IntN(40)
		if n%20 == 0 {
			code, blocks = []byte{write, read}[n/20%2], 8000+rnd.IntN(10000) // several pieces
		}
		c := command{cdb: blocks10(code, []int{0, 3, 30, volumeSize/blockSize - 20}[rnd.IntN(4)], blocks)}
		c.expected = max(0, []int{blocks * blockSize, blocks * blockSize, (blocks - 2) * blockSize, blocks*blockSize - 5, (blocks + 3000) * blockSize, blockSize}[rnd.IntN(6)])
		if sends := code == write || code == writeVerify || code == writeSame; c.expected > 0 {
			c.write = sends != (rnd.IntN(10) == 0)
			c.read, c.data = !c.write, pattern(c.expected, byte(n))
		}
		if want, got := alone.do(c), forwarded.do(c); got.String() != want.String() || !bytes.Equal(got.data, want.data) {
			t.Fatalf("command %x for %d bytes (it sends: %v): got %v, want %v", c.cdb, c.expected, c.write, got, want)
		}
	}
}

func TestForwardedCommandsNeedLittleMemory(t *testing.T) {
	l := newLinked(t, setup{gateway: gateway.Options{MaxBytes: 2 * mib}})
	i, data := l.forwarded(otherName), pattern(4*mib, 3)
	i.store(0, 0, data)
	if !bytes.Equal(i.load(0, 0, len(data)/blockSize), data) {
		t.Error("other data has come back")
	}
}

func TestAllGatewaysReportTheSameGroups(t *testing.T) {
	l := newLinked(t, setup{})
	for _, i := range []*initiator{l.forwarded(initiatorName), l.direct} {
		eventually(t, "group 1 is optimized, and group 2 is not", func() bool {
			r := i.do(command{cdb: []byte{0xa3, 0x0a, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0}, read: true, expected: 1024})
			return fmt.Sprintf("%x", r.data) == "00000018"+"008f00010002000100000001"+"018f00020002000100000002"
		})
	}
}

func TestOwnerEnforcesWhatArrivesOnAForwardedPath(t *testing.T) {
	l := newLinked(t, setup{})
	i := l.forwarded(otherName)
	i.do(command{cdb: []byte{0x16, 0, 0, 0, 0, 0}}).wants(t, good, 0) // RESERVE(6)
	l.direct.fenced()
	if got := i.managed(i.manage(iscsi.TaskRequest{Function: iscsi.LogicalUnitReset})); got != iscsi.TaskComplete {
		t.Fatalf("the reset ends with %d", got)
	}
	l.direct.do(command{cdb: testUnitReady()}).wants(t, checkCondition, 0x2903)
	l.links[1].cut.Store(true) // only the owner needs the MDS
	l.direct.insists(register, 0, keyOfHost1)
	l.direct.insists(reserve, keyOfHost1, 0)
	i.fenced()
	i.insists(register, 0, keyOfHost2)
	i.insists(preemptAndAbort, keyOfHost2, keyOfHost1)
	l.direct.fenced()
}

func TestTaskManagementWaitsForForwardedCommands(t *testing.T) {
	l := newLinked(t, setup{})
	i := l.forwarded(otherName)
	for _, f := range []iscsi.TaskFunction{iscsi.AbortTask, iscsi.AbortTaskSet, iscsi.ClearTaskSet, iscsi.LogicalUnitReset, iscsi.TargetWarmReset} {
		c := i.stalledRead(l.sides[0], 0)
		tag := i.manage(iscsi.TaskRequest{Function: f, ReferencedTaskTag: c.tag, RefCmdSN: i.cmdSN - 1})
		i.quiet()
		l.sides[0].chunks.open()
		if i.managed(tag) != iscsi.TaskComplete {
			t.Fatalf("%s fails", names[f])
		}
		i.settled().wants(t, good, 0)
	}
}

func TestWriteThatMayBeLateWaitsForItsInitiator(t *testing.T) {
	l := newLinked(t, setup{})
	forwarded, newer, older := l.forwarded(initiatorName), pattern(blockSize, 1), pattern(blockSize, 2)
	for lba, by := range [][2]*initiator{{l.direct, forwarded}, {forwarded, l.direct}} {
		write := func(data []byte) command {
			return command{cdb: write10(lba, 1), write: true, expected: blockSize, data: data, attached: blockSize}
		}
		eventually(t, "the newer data is written", func() bool { return by[0].do(write(newer)).status == good })
		late := write(older)
		by[1].start(&late)
		by[1].want(iscsi.OpNopIn) // which an initiator that has given the path up does not answer
		by[1].finish(&late).wants(t, checkCondition, 0x2a06)
		if !bytes.Equal(by[0].load(0, lba, 1), newer) {
			t.Fatal("the late write has landed")
		}
		by[1].do(write(older)).wants(t, good, 0) // its repetition shows that the initiator is there
	}
}

func TestDrainWaitsForAReservationThatAMoveWouldLose(t *testing.T) {
	l := newLinked(t, setup{})
	i, data := l.forwarded(otherName), pattern(blockSize, 7)
	i.do(command{cdb: []byte{0x16, 0, 0, 0, 0, 0}}).wants(t, good, 0) // RESERVE(6)
	i.store(0, 0, data)
	l.drain(1, false)
	l.drain(0, true)
	remains := func() string { return fmt.Sprint(l.meshes[0].Drain(t.Context(), "", nil)) }
	eventually(t, "the drain names the obstacle", func() bool { return strings.Contains(remains(), "RESERVE") })
	i.do(command{cdb: []byte{0x17, 0, 0, 0, 0, 0}}).wants(t, good, 0) // RELEASE(6)
	eventually(t, "the gateway is empty", func() bool { return remains() == "[] <nil>" })
	l.direct.settled().wants(t, good, 0)
	if !bytes.Equal(l.direct.load(0, 0, 1), data) {
		t.Error("the former owner reads other data")
	}
}
