//go:build !quick

package e2e

import (
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// vmHost is a hypervisor with a gateway of a cluster, which offers the volume "disk".
type vmHost struct {
	*hypervisor
	gw    *gateway
	flags []string
	// disk is the XML that the gateway has printed.
	disk string
}

func startVMHosts(t *testing.T) (*cluster, [2]*vmHost) {
	hosts := [2]*vmHost{{hypervisor: startHypervisor(t, 0)}, {hypervisor: startHypervisor(t, 1)}}
	c := clusterUp(t, "--copysets", "3")
	c.awaitHealthy()
	mds, _, err := c.Servers()
	must(t, err)
	for i, h := range hosts {
		h.flags = []string{"--mds", mds[0].Address}
		h.gw = serve(t, nil, h.flags...)
		if i == 0 {
			h.gw.must("volume", "create", "disk", "--size", "256M")
		}
		h.gw.must("vhost", "add", "disk", "--group", itoa(nobody), "--socket", h.dir+"/disk.sock")
		h.disk = h.gw.must("volume", "attach-info", "disk", "--for", "libvirt", "--device", "vda")
	}
	return c, hosts
}

func (h *vmHost) crash() {
	h.gw.signal(syscall.SIGKILL)
	h.gw.wait()
	h.gw = serveAt(h.t, h.gw.control, nil, h.flags...)
}

func (h *vmHost) upgrade() { h.gw = serveAt(h.t, h.gw.control, nil, append(h.flags, "--replace")...) }

func (h *vmHost) migrate(g *checkedGuest, to *vmHost) {
	h.t.Helper()
	moved := strings.ReplaceAll(h.virsh("dumpxml", "--migratable", "vm"), h.dir+"/disk.sock", to.dir+"/disk.sock")
	h.virsh("migrate", "--live", "vm", to.uri(), "--xml", h.file(moved), "--migrateuri", "unix://"+g.dir+"/migration")
}

var _ = tier.Add(TestVhostGuestOfLibvirtOutlivesItsGatewayAndMigrates, tier.QEMU)

// The long form, of make test-kernel, has the machine to itself. So only that bounds the pauses.
func TestVhostGuestOfLibvirtOutlivesItsGatewayAndMigrates(t *testing.T) {
	kills, upgrades, migrations, bound := 20, 5, 10, 2*time.Second
	if !tier.LongKernel() {
		t.Parallel()
		kills, upgrades, migrations, bound = 2, 1, 2, testTimeout
	}
	c, hosts := startVMHosts(t)
	g, h, size := newCheckedGuest(t), hosts[0], int64(256<<20)
	repeat := func(what string, times int, do func()) {
		t.Helper()
		var longest time.Duration
		for range times {
			do()
			pause, err := g.goesOn(size, testTimeout)
			longest = max(longest, pause)
			if err != nil {
				t.Fatalf("after %s: %v", what, err)
			}
		}
		t.Logf("%d times %s: the longest pause is %v", times, what, longest)
		if longest > bound {
			t.Errorf("that is more than %v", bound)
		}
	}
	repeat("the start", 1, func() { h.virsh("create", h.file(g.domain(h.disk))) })
	repeat("a kill", kills, h.crash)
	repeat("an upgrade", upgrades, h.upgrade)
	repeat("the death of a leader", 1, func() { c.kill(c.awaitHealthy().mostLeading()) })
	repeat("growth", 1, func() {
		size *= 2
		hosts[1].gw.must("volume", "resize", "disk", "--size", "512M")
	})
	repeat("a migration", migrations, func() {
		hosts[0], hosts[1] = hosts[1], hosts[0]
		h.migrate(g, hosts[0])
		h = hosts[0]
	})
	t.Logf("%d requests were checked", g.done)
}

func TestVhostMigrationWithoutTheDirtyLogIsNoticed(t *testing.T) {
	t.Parallel()
	_, hosts := startVMHosts(t)
	g, h := newCheckedGuest(t), hosts[0]
	must(t, os.Rename(h.dir+"/disk.sock", h.dir+"/real.sock"))
	proxy, err := net.ListenUnix("unix", &net.UnixAddr{Name: h.dir + "/disk.sock"})
	must(t, err)
	defer proxy.Close()
	must(t, os.Chown(h.dir+"/disk.sock", nobody, nobody))
	go vhosttest.DropDirtyLog(proxy, h.dir+"/real.sock")
	h.virsh("create", h.file(g.domain(h.disk)))
	_, err = g.goesOn(256<<20, testTimeout)
	must(t, err)
	h.virsh("migrate-setspeed", "vm", "30") // in MiB/s, so that the guest reads a lot meanwhile
	h.migrate(g, hosts[1])
	if _, err = g.goesOn(256<<20, testTimeout/6); err == nil {
		t.Fatal("the guest has noticed nothing")
	}
	t.Log(err)
}

// Neither of these guests is reconnected as it should be, by QEMU 7.2 and libvirt 9.0.
func TestVhostGuestThatIsPausedOrHasAHotPluggedDisk(t *testing.T) {
	t.Parallel()
	h, g := &vmHost{hypervisor: startHypervisor(t, 0), flags: []string{"--data-dir", t.TempDir()}}, newCheckedGuest(t)
	h.gw = serve(t, nil, h.flags...)
	h.gw.must("volume", "create", "disk", "--size", "256M")
	h.gw.must("vhost", "add", "disk", "--group", itoa(nobody), "--socket", h.dir+"/disk.sock")
	after := func(what string) {
		t.Helper()
		if _, err := g.goesOn(256<<20, testTimeout); err != nil {
			t.Fatalf("after %s: %v", what, err)
		}
	}
	awaitClient := func() {
		for began := time.Now(); mustJSON[[]vhostSocketJSON](h.gw, "vhost", "list")[0].Clients == 0 && time.Since(began) < testTimeout; {
			time.Sleep(100 * time.Millisecond)
		}
	}
	h.virsh("define", h.file(g.domain("")))
	h.virsh("start", "vm")
	h.virsh("attach-device", "vm", h.file(h.gw.must("volume", "attach-info", "disk", "--for", "libvirt", "--device", "vda")), "--persistent")
	after("the hot-plug")
	h.upgrade()
	after("an upgrade")
	h.virsh("suspend", "vm")
	h.upgrade()
	h.virsh("resume", "vm")
	after("an upgrade in a pause")

	h.virsh("managedsave", "vm")
	h.virsh("start", "vm") // from now on it reconnects
	after("a restore")
	h.virsh("suspend", "vm")
	h.crash()
	awaitClient()
	h.virsh("resume", "vm")
	after("a crash in a pause")

	h.gw.signal(syscall.SIGKILL)
	h.gw.wait()
	control := h.gw.control
	h.gw = launch(t, nil, append([]string{"serve", "--control", control}, h.flags...)...)
	h.gw.control = control
	h.gw.awaitLog("listening nbd")
	awaitClient()
	h.virsh("suspend", "vm")
	h.virsh("resume", "vm")
	after("the next crash, and the cure")
}
