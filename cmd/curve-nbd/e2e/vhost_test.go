package e2e

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

func (g *gateway) addVhost(args ...string) string {
	g.t.Helper()
	return strings.TrimSpace(g.must(append([]string{"vhost", "add"}, args...)...))
}

func connectGuest(t *testing.T, socket string) *vhosttest.Guest {
	t.Helper()
	vm, err := vhosttest.NewGuest(vhosttest.Options{})
	must(t, err)
	t.Cleanup(vm.Close)
	must(t, vm.Connect(socket))
	return vm
}

// guestIO reads or writes the first block, and returns its memory and the status.
func guestIO(t *testing.T, vm *vhosttest.Guest, write []byte) ([]byte, byte) {
	t.Helper()
	block := vm.Memory[vm.DataAt:][:4096]
	clear(block)
	answer, err := vm.Queues[0].Do(vhosttest.Request{Type: uint32(min(copy(block, write), 1)), Data: []vhosttest.Span{{Address: vm.DataAt, Len: len(block)}}})
	must(t, err)
	return bytes.TrimRight(block, "\x00"), answer.Status
}

var _ = tier.Add(TestKernelRunsExt4OnAVhostDisk, tier.Quick)

func TestKernelRunsExt4OnAVhostDisk(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", t.TempDir())
	g.must("volume", "create", "root", "--size", "200M")
	boot := exec.Command(root+"/scripts/e2e-kernel.sh", "-m", "512", "-v", g.addVhost("root", "--serial", "root-disk"), "-c", `set -ex
		modprobe virtio_blk
		[ "$(cat /sys/block/vda/serial)" = root-disk ]
		mkfs.ext4 -q /dev/vda && mkdir /tmp/m && mount /dev/vda /tmp/m && cd /tmp/m
		fio --minimal --name=check --size=48m --rw=randwrite --bsrange=4k-2m --direct=1 --ioengine=libaio --iodepth=16 --verify=crc32c --verify_state_save=0 >/dev/null
		rm check.0.0 && echo kept >file && sync && fstrim . && cd / && umount /tmp/m && e2fsck -fn /dev/vda`)
	const noKernel = 125
	if o := finish(t, boot); o.code == noKernel {
		need.Missing(t, "no guest can be booted here: %s", o.stderr)
	} else if o.code != 0 {
		t.Fatalf("exit code %d: %s%s", o.code, o.stdout, o.stderr)
	}
	image := filepath.Join(t.TempDir(), "image")
	g.must("volume", "export", "root", image)
	var file syscall.Stat_t
	must(t, syscall.Stat(image, &file))
	if o := finish(t, exec.Command("debugfs", "-R", "cat file", image)); o.stdout != "kept\n" || file.Blocks*512 > 20<<20 {
		t.Errorf("the volume has the file %q, and %d MiB of data", o.stdout, file.Blocks>>11)
	}
}

type vhostSocketJSON struct {
	Volume, Socket, Problem string
	Clients                 int
}

var _ = tier.Add(TestVhostSocketsReturnAfterARestart, tier.Quick)

func TestVhostSocketsReturnAfterARestart(t *testing.T) {
	t.Parallel()
	flags := []string{"--data-dir", t.TempDir()}
	g := serve(t, nil, flags...)
	long := "vms/" + strings.Repeat("x", 150)
	for _, name := range []string{"root", long} {
		g.must("volume", "create", name, "--size", "16M")
	}
	own := socketDir(t) + "/own/s"
	sockets := []string{g.addVhost("root"), g.addVhost(long)}
	vm := connectGuest(t, sockets[0])
	guestIO(t, vm, []byte("before"))
	g.must("volume", "snapshot", "create", "root@s")
	guestIO(t, vm, []byte("after"))
	sockets = append(sockets, g.addVhost("root@s", "--socket", own))
	if g.addVhost("root") != sockets[0] || !strings.Contains(g.must("status"), " vhost") {
		t.Errorf("the sockets are %v, and the status is\n%s", sockets, g.must("status"))
	}

	// After a boot, the directories of all sockets are gone, and here a file has taken the place of one.
	g.signal(syscall.SIGKILL)
	g.wait()
	must(t, os.RemoveAll(filepath.Dir(strings.TrimPrefix(g.control, "unix:"))))
	must(t, os.Remove(own))
	must(t, os.WriteFile(own, nil, 0o600))
	control := g.control
	g = launch(t, nil, append([]string{"serve", "--control", control}, flags...)...)
	g.control = control
	g.awaitLog("listening nbd")
	must(t, vm.Connect(sockets[0]))
	connectGuest(t, sockets[1])
	if got, _ := guestIO(t, vm, nil); string(got) != "after" || !strings.Contains(g.cli("status").stdout, "is not a socket") {
		t.Errorf("the guest has read %q, and the status is\n%s", got, g.cli("status").stdout)
	}
	must(t, os.Remove(own))
	g.waitReady()
	snapshot := connectGuest(t, own)
	_, status := guestIO(t, snapshot, []byte("no"))
	if got, _ := guestIO(t, snapshot, nil); string(got) != "before" || status == 0 {
		t.Errorf("the snapshot has %q, and a write the status %d", got, status)
	}

	if o := g.cli("vhost", "rm", "root"); o.code != 4 {
		t.Errorf("the removal of a socket in use: %+v", o)
	}
	g.must("vhost", "rm", "root", "--force")
	g = serveAt(t, control, nil, append(flags, "--replace")...)
	left, events := mustJSON[[]vhostSocketJSON](g, "vhost", "list"), g.must("events")
	if _, err := os.Stat(sockets[0]); err == nil || len(left) != 2 || !strings.Contains(events, "vhost add") || !strings.Contains(events, "vhost rm") {
		t.Errorf("left are %+v, with the events\n%s", left, events)
	}
}

func TestVhostAddRefusesWithTheCure(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory")
	for _, name := range []string{"a", "b"} {
		g.must("volume", "create", name, "--size", "16M")
	}
	taken := g.addVhost("a")
	for says, args := range map[string][]string{
		"missing": {"missing"}, "choose a shorter one": {"b", "--socket", "/" + strings.Repeat("x", 200)}, "choose another path": {"b", "--socket", taken},
		"the group that QEMU runs in": {"b", "--group", "no-such-group"}, "512 or 4096": {"b", "--block-size", "1024"},
		"up to 20 characters": {"b", "--serial", "two words"}, "with other settings": {"a", "--read-only"},
	} {
		if o := g.cli(append([]string{"vhost", "add"}, args...)...); o.code == 0 || !strings.Contains(o.stderr, says) {
			t.Errorf("%v: %+v", args, o)
		}
	}
	conn, err := net.Dial("unix", taken)
	must(t, err)
	defer conn.Close()
	fmt.Fprint(conn, "GET / HTTP/1.1\r\n")
	g.awaitLog("only for vhost-user-blk devices")
	if list := mustJSON[[]vhostSocketJSON](g, "vhost", "list"); len(list) != 1 {
		t.Errorf("the sockets are %+v", list)
	}
}

// runQEMU lets QEMU boot the counting guest with some options, and waits until that has written to the volume.
func runQEMU(t *testing.T, g *gateway, volume, options string) {
	t.Helper()
	written := func() bool {
		for _, e := range mustJSON[struct {
			Exports []struct {
				Name   string
				Writes int
			}
		}](g, "status").Exports {
			if e.Name == volume && e.Writes > 50 {
				return true
			}
		}
		return false
	}
	qemu := start(t, exec.Command("sh", "-c", "exec qemu-system-x86_64 -accel tcg -nodefaults -display none -m 32 "+
		"-object memory-backend-memfd,id=mem,size=32M,share=on -machine memory-backend=mem "+options))
	for began := time.Now(); !written(); time.Sleep(50 * time.Millisecond) {
		select {
		case <-qemu.exited:
			t.Fatalf("QEMU has ended: %s", qemu.said())
		default:
			if time.Since(began) > testTimeout {
				t.Fatal("the guest does not write")
			}
		}
	}
	qemu.signal(syscall.SIGKILL)
}

func TestQEMUBootsWithThePrintedOptionsAndLibvirtAcceptsTheXML(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-system-x86_64", "virsh")
	plain := serve(t, nil, "--memory", "--iscsi-listen", "127.0.0.1:0")
	sealed := serve(t, nil, "--memory", "--nbd-listen", "tcp:127.0.0.1:0", "--nbd-tls", "require")
	const iqn, initiator = "iqn.2026-11.io.curve:vm", "iqn.2026-11.io.curve:host"
	secret, certificate := filepath.Join(t.TempDir(), "secret"), filepath.Join(t.TempDir(), "vm")
	must(t, os.WriteFile(secret, []byte("open-sesame-1234"), 0o600))
	image := filepath.Join(t.TempDir(), "boot.raw")
	must(t, os.WriteFile(image, append(bytes.Clone(countingBootSector), make([]byte, 8<<20-512)...), 0o600))
	for name, c := range map[string]struct {
		g     *gateway
		setup [][]string
		flags []string
	}{
		"vhost":   {plain, [][]string{{"vhost", "add", "vhost", "--socket", socketDir(t) + "/a,b 'c'"}}, nil},
		"vms/nbd": {plain, nil, nil},
		"tls":     {sealed, [][]string{{"cert", "client", "attached-vm", "--to", certificate}, {"volume", "allow", "tls", "--client", "attached-vm"}}, []string{"--credentials", certificate}},
		"iscsi": {plain, [][]string{
			{"target", "create", iqn}, {"lun", "add", iqn, "iscsi"}, {"chap", "set", iqn, "--user", "vm", "--secret-file", secret}, {"acl", "add", iqn, initiator},
		}, []string{"--via", "iscsi", "--credentials", secret}},
	} {
		c.g.must("volume", "import", image, name)
		for _, command := range c.setup {
			c.g.must(command...)
		}
		info := append([]string{"volume", "attach-info", name}, c.flags...)
		domain := filepath.Join(t.TempDir(), "domain.xml")
		disk := strings.ReplaceAll(c.g.must(append(info, "--for", "libvirt")...), "<reconnect delay='86400'/>", "") // of libvirt 9.2
		must(t, os.WriteFile(domain, []byte("<domain type='qemu'><name>vm</name><memory>65536</memory><os><type>hvm</type></os><devices>"+disk+"</devices></domain>"), 0o600))
		if o := finish(t, exec.Command("virsh", "-c", "test:///default", "define", "--validate", domain)); o.code != 0 && name != "vhost" { // whose path its schema forbids
			t.Errorf("%s: %s", disk, o.stderr)
		}
		runQEMU(t, c.g, name, c.g.must(info...))
	}
}

var _ = tier.Add(TestReplaceKeepsLocalNBDClients, tier.Quick)

func TestReplaceKeepsLocalNBDClients(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-io")
	flags := []string{"--data-dir", t.TempDir()}
	g := serve(t, nil, flags...)
	g.must("volume", "create", "v", "--size", "64M")
	// QEMU does not reconnect in the middle of a request unless it is told to.
	qemu := exec.Command("qemu-io", "-f", "raw", "nbd+unix:///v?socket="+strings.TrimPrefix(g.address("nbd"), "unix:"))
	commands, err := qemu.StdinPipe()
	must(t, err)
	var said bytes.Buffer
	qemu.Stdout, qemu.Stderr = &said, &said
	must(t, qemu.Start())
	defer qemu.Process.Kill()
	stop, rounds := make(chan struct{}), make(chan int)
	go func() {
		defer commands.Close()
		for i := 1; ; i++ {
			select {
			case <-stop:
				rounds <- i - 1
				return
			default:
				fmt.Fprintf(commands, "aio_write -q -P %d 4M 3M\naio_write -q -P %[1]d 0 4k\naio_flush\nread -q -P %[1]d 4M 3M\nalloc 0 1M\n%s\n", i%256, strings.Repeat(" ", 3000))
			}
		}
	}()
	var pid int
	for range 4 {
		for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
			exports := mustJSON[struct {
				Exports []struct{ Clients []struct{ PID, Writes int } }
			}](g, "status").Exports
			if len(exports) > 0 && len(exports[0].Clients) > 0 && exports[0].Clients[0].Writes > 5 {
				pid = exports[0].Clients[0].PID
				break
			} else if time.Since(began) > testTimeout {
				t.Fatal("QEMU does not write")
			}
		}
		g = serveAt(t, g.control, nil, append(flags, "--replace")...)
		g.awaitLog("clients=1")
	}
	close(stop)
	n := <-rounds
	if err := qemu.Wait(); err != nil || pid != qemu.Process.Pid || strings.Contains(said.String(), "fail") || strings.Count(said.String(), "allocated") != n {
		t.Errorf("%v after %d rounds: %.2000s", err, n, &said)
	}
}

func TestVhostOnCurveBS(t *testing.T) {
	t.Parallel()
	u := newCurveUser(t)
	flags := u.flags(t.TempDir())
	g, name := serve(t, nil, flags...), u.name+"/a b,<'c'>"
	g.must("volume", "create", name, "--size", "10G")
	socket := g.addVhost(name)
	vm := connectGuest(t, socket)
	guestIO(t, vm, []byte("a whole block"))
	const discard = 1 << 13
	sector := vhosttest.Request{Type: 1, Data: []vhosttest.Span{{Address: vm.DataAt + 2, Len: 512}}} // CurveBS has blocks of 4 KiB
	if answer, err := vm.Queues[0].Do(sector); err != nil || answer.Status != 0 || vm.Features&discard != 0 {
		t.Errorf("got %+v, %v, and the features %b", answer, err, vm.Features)
	}
	g = serveAt(t, g.control, nil, append(flags, "--replace")...)
	must(t, vm.Connect(socket))
	got, _ := guestIO(t, vm, nil)
	if xml := g.must("volume", "attach-info", name, "--for", "libvirt", "--via", "nbd"); string(got) != "whole block" || !strings.Contains(xml, "a b,&lt;&#39;c&#39;&gt;'") {
		t.Errorf("the guest has read %q, and the XML is %s", got, xml)
	}
}
