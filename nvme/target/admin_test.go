package target_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/nvme/target"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

func TestIdentifiersStayAndControllerIDsDifferBetweenGateways(t *testing.T) {
	for _, group := range []uint16{1, target.MaxPortalGroup} {
		r := newRig(t, target.Options{Cluster: "c", PortalGroup: group})
		r.addVolume(registry.Unit{Volume: "b"})
		admin, _ := r.attach(r.host)
		c, a, b := r.do(admin, identify(wire.IdentifyController, 0)), r.do(admin, identify(0, 1)), r.do(admin, identify(0, 2))
		if id := le.Uint16(c[78:]); (id-1)/1024 != group-1 {
			t.Errorf("portal group %d has the controller %d", group, id)
		}
		if got := fmt.Sprintf("%s %x %x", bytes.TrimSpace(c[4:64]), a[104:120], b[104:120]); got != "fae1fe8aff3da6064eeecurve-nbd f2a9dfa69a24871da5a0fb2aac2c9e1d 4885898d8f55837ca7c0bf1eb53b7762" {
			t.Errorf("hosts would see other disks after an upgrade: %s", got)
		}
	}
}

func TestHostHearsOfGrowthAndOfNamespacesThatComeAndGo(t *testing.T) {
	r := newRig(t, target.Options{})
	admin, io := r.attach(r.host)
	wantChange := func(id uint32, size uint64) {
		t.Helper()
		for result, err := uint64(0), error(nil); result>>16 != wire.LogChanged; must(t, err) {
			result, err = admin.Do(nvmetest.Command{Opcode: wire.OpEvent})
		}
		changed := le.Uint64(r.do(admin, nvmetest.Log(wire.LogChanged, make([]byte, 8))))
		if got := 512 * le.Uint64(r.do(admin, identify(wire.IdentifyNamespace, id))); got != size || changed != uint64(id) {
			t.Fatalf("namespace %d has %d bytes, and the log names %#x", id, got, changed)
		}
	}
	must(t, second(r.meta.ResizeVolume(t.Context(), "a", 2*volumeSize)))
	wantChange(1, 2*volumeSize)
	r.do(io, nvmetest.Write(1, volumeSize, filled(1, 512)))
	r.addVolume(registry.Unit{Volume: "b"})
	wantChange(2, volumeSize)
	must(t, second(r.registry.RemoveUnit(t.Context(), subsystem, "a", true)))
	wantChange(1, 0)
	must(t, second(r.registry.Disallow(t.Context(), subsystem, nvmetest.DefaultName)))
	r.wantClosed(io)
}

func TestDiscoveryListsEveryPortalOfTheSubsystemsThatAdmitTheHost(t *testing.T) {
	r := newRig(t, target.Options{})
	other := r.listen()
	r.attach(other)
	for name, host := range map[string]string{"nqn.2026-12.io.curve:hidden": otherHost, "iqn.2026-12.io.curve:scsi": registry.AnyInitiator} {
		must(t, second(r.registry.Create(t.Context(), name, "")))
		must(t, second(r.registry.Allow(t.Context(), name, host, nil)))
	}
	r.host.Subsystem = nqn.DiscoveryName
	c, err := r.host.Attach(0)
	must(t, err)
	defer c.Close()
	log, got := r.do(c.Queues[0], nvmetest.Log(wire.LogDiscovery, make([]byte, 20*kib))), ""
	for i := range le.Uint64(log[8:]) {
		e := log[(i+1)*kib:]
		got += strings.NewReplacer(" ", "", "\x00", "").Replace(fmt.Sprintf("%s@%s:%s;", e[256:512], e[512:768], e[32:64]))
	}
	if want := subsystem + "@" + r.host.Address + ";" + subsystem + "@" + other.Address + ";" + nqn.DiscoveryName + "@" + r.host.Address + ";"; got != want || log[3*kib+2] != 3 || log[3*kib+10] != 2 {
		t.Errorf("got %s, want %s with an offer of persistence", got, want)
	}
}

func TestSilentControllerEndsWithItsQueues(t *testing.T) {
	r := newRig(t, target.Options{})
	admin, io := r.attach(r.host)
	r.do(admin, nvmetest.Command{Opcode: wire.OpSetFeatures, Dwords: [6]uint32{wire.FeatureKeepAlive, 1}})
	r.wantClosed(io)
	r.until("the volume is closed", func() bool { return r.gauge("curve_nvme_namespaces") == 0 })
}

func TestSilentConnectionsLockNobodyOut(t *testing.T) {
	r := newRig(t, target.Options{MaxConnections: 4})
	discoverer := r.host
	discoverer.Subsystem = nqn.DiscoveryName
	for range 4 {
		r.do(r.open(discoverer), discoverer.Connect(0, wire.AnyController))
	}
	r.attach(r.host)
	r.attach(r.host)
	if _, err := r.host.Attach(0); err != nvmetest.Failure(wire.ConnectBusy) {
		t.Errorf("a host beyond the limit gets %v, and must be allowed to try again", err)
	}
}

func TestWriteForARemovedNamespaceReachesNoOtherVolume(t *testing.T) {
	r := newRig(t, target.Options{})
	must(t, second(r.registry.RemoveUnit(t.Context(), subsystem, "a", false)))
	r.addVolume(registry.Unit{Volume: "b"})
	_, io := r.attach(r.host)
	if _, err := io.Do(nvmetest.Write(1, 0, filled(1, 512))); err != nvmetest.Failure(wire.InvalidNamespace) {
		t.Errorf("a write that was queued for the old namespace ends with %v", err)
	}
	must(t, second(r.registry.RemoveUnit(t.Context(), subsystem, "b", true)))
	if _, err := r.registry.AddUnit(t.Context(), subsystem, registry.Unit{Volume: "b", Number: 1}); err == nil {
		t.Error("another volume gets the id when it asks for it")
	}
	if u, err := r.registry.AddUnit(t.Context(), subsystem, registry.Unit{Volume: "a", Number: registry.AnyNumber}); err != nil || u.Number != 1 {
		t.Errorf("the first volume returns as %d: %v", u.Number, err)
	}
}

func TestEveryQueueThatWasGrantedCanConnect(t *testing.T) {
	r, controllers := newRig(t, target.Options{MaxConnections: 64}), map[*nvmetest.Controller]uint16{}
	for c, err := r.host.Attach(0); err != nvmetest.Failure(wire.ConnectBusy); c, err = r.host.Attach(0) {
		must(t, err)
		defer c.Close()
		granted, err := c.Queues[0].Do(nvmetest.Command{Opcode: wire.OpSetFeatures, Dwords: [6]uint32{wire.FeatureQueues, 127<<16 | 127}})
		must(t, err)
		controllers[c] = uint16(granted) + 1
	}
	for c, granted := range controllers {
		for id := range granted {
			r.do(r.open(r.host), r.host.Connect(id+1, c.ID))
		}
	}
	if len(controllers) < 20 {
		t.Errorf("only %d controllers have found room", len(controllers))
	}
}

func TestIDOfAClosedQueueIsFreeOnceItsWritesHaveEnded(t *testing.T) {
	r := newRig(t, target.Options{})
	c, err := r.host.Attach(1)
	must(t, err)
	defer c.Close()
	r.chunks.hold(func(op *backend.Op) bool { return op.Kind == backend.OpWrite })
	c.Queues[1].Add(1, nvmetest.Write(1, 0, filled('o', 4*kib)))
	must(t, c.Queues[1].Flush())
	r.until("the write stalls", r.chunks.isHolding)
	c.Queues[1].Close()
	connect := func() error { return second(r.open(r.host).Do(r.host.Connect(1, c.ID))) }
	if connect() == nil {
		t.Fatal("a repeated write could overtake the old one")
	}
	r.chunks.release()
	r.until("the id is free", func() bool { return connect() == nil })
}

func TestDiscoveryControllerHearsOfANewGateway(t *testing.T) {
	b, err := embedded.OpenMemory(embedded.Options{})
	must(t, err)
	t.Cleanup(func() { b.Close() })
	r := newRig(t, target.Options{Shared: b.Meta()})
	r.host.Subsystem = nqn.DiscoveryName
	c, err := r.host.Attach(0)
	must(t, err)
	defer c.Close()
	newRig(t, target.Options{Shared: b.Meta(), PortalGroup: 2})
	for entries := uint64(0); entries != 3; {
		r.do(c.Queues[0], nvmetest.Command{Opcode: wire.OpEvent})
		entries = le.Uint64(r.do(c.Queues[0], nvmetest.Log(wire.LogDiscovery, make([]byte, kib)))[8:])
	}
}
