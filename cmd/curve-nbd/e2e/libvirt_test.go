//go:build !quick

package e2e

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
)

// nobody is the user and the group that libvirt and QEMU run as.
const nobody = 65534

// hypervisor is a host for libvirt's guests: a daemon with directories of its own, and without any right.
type hypervisor struct {
	t   *testing.T
	dir string
}

// openDir returns a directory of the user nobody.
func openDir(t *testing.T) string {
	dir := socketDir(t)
	must(t, os.Chown(dir, nobody, nobody))
	return dir
}

func startHypervisor(t *testing.T, number int) *hypervisor {
	need.Root(t)
	need.Tools(t, "libvirtd")
	h := &hypervisor{t, openDir(t)}
	daemon := exec.Command("sh", "-c", fmt.Sprintf(`mkdir -p .config/libvirt && cd .config/libvirt &&
		echo 'host_uuid = "6f1f6a52-3c0e-4b57-9a55-0c1d2e3f4a5%d"' >libvirtd.conf &&
		printf 'stdio_handler = "file"\nsecurity_driver = "none"\nmax_core = 0\n' >qemu.conf && exec libvirtd`, number))
	daemon.Dir, daemon.Env = h.dir, []string{"PATH=" + os.Getenv("PATH"), "HOME=" + h.dir, "XDG_RUNTIME_DIR=" + h.dir}
	daemon.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	start(t, daemon)
	t.Cleanup(func() {
		text, _ := os.ReadFile(h.dir + "/libvirt/qemu/run/vm.pid") // QEMU outlives the daemon
		if pid, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
		if log, _ := os.ReadFile(h.dir + "/.cache/libvirt/qemu/log/vm.log"); t.Failed() {
			t.Logf("QEMU said:\n%s", log[max(0, len(log)-3000):])
		}
	})
	for began := time.Now(); h.try("list").code != 0; time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > testTimeout {
			h.virsh("list")
		}
	}
	return h
}

func (h *hypervisor) uri() string {
	return "qemu+unix:///session?socket=" + h.dir + "/libvirt/libvirt-sock"
}

func (h *hypervisor) try(args ...string) outcome {
	h.t.Helper()
	cmd := exec.Command("virsh", append([]string{"-c", h.uri()}, args...)...)
	cmd.Env = append(os.Environ(), "LIBVIRT_AUTOSTART=0")
	return finish(h.t, cmd)
}

func (h *hypervisor) virsh(args ...string) string {
	h.t.Helper()
	o := h.try(args...)
	if o.code != 0 {
		h.t.Fatalf("virsh %s: %s", strings.Join(args, " "), o.stderr)
	}
	return o.stdout
}

// file writes a text for virsh, and returns its path.
func (h *hypervisor) file(text string) string {
	must(h.t, os.WriteFile(h.dir+"/input.xml", []byte(text), 0o644))
	return h.dir + "/input.xml"
}

// checkedGuest is the program testdata/pagecheck as a domain of libvirt, on whichever host.
type checkedGuest struct {
	t   *testing.T
	dir string

	mu sync.Mutex // guards what follows
	// done, failed and wrong count its requests, those with an error, and its pages with wrong data.
	done, failed, wrong, size int64
	// pause is its longest request by its own clock, or its longest time without progress by ours.
	pause time.Duration
	moved time.Time
}

// qemuWrapper changes libvirt's arguments to avoid two bugs that QEMU 7.2 has without KVM.
//
// It adds 8 KiB of memory. QEMU loses writes of the guest itself in a migration, with any kind of disk, if the memory is
// a multiple of 256 KiB: its fast scan of the dirty bitmap then leaves pages writable in the emulated TLB.
//
// It also emulates both CPUs in one thread. With a thread each, QEMU can keep a stale translation of code that the
// kernel has just patched, and the guest panics.
const qemuWrapper = `#!/bin/bash
args=("${@/'"size":201326592'/'"size":201334784'}")
args=("${args[@]/#tcg/tcg,thread=single}")
exec qemu-system-x86_64 "${args[@]/#192/196616k}"
`

func newCheckedGuest(t *testing.T) *checkedGuest {
	g := &checkedGuest{t: t, dir: openDir(t)}
	build := exec.Command("sh", "-c", `../../../scripts/qemu-guest.sh "$0" && CGO_ENABLED=0 go build -o "$0/pagecheck" ./testdata/pagecheck &&
		cd "$0" && echo pagecheck | cpio --quiet -o -H newc | gzip -1 >>initrd && chmod a+r vmlinuz initrd`, g.dir)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	testkit.InstallProgram(t, g.dir+"/qemu", []byte(qemuWrapper))
	must(t, os.Chmod(g.dir+"/qemu", 0o755))
	port, err := net.Listen("unix", g.dir+"/port")
	must(t, err)
	must(t, os.Chown(g.dir+"/port", nobody, nobody))
	t.Cleanup(func() {
		port.Close()
		if console, _ := os.ReadFile(g.dir + "/console"); t.Failed() {
			t.Logf("the guest's console:\n%.5000s", console)
		}
	})
	go func() {
		for conn, err := port.Accept(); err == nil; conn, err = port.Accept() {
			go g.listen(conn)
		}
	}()
	return g
}

// domain returns the XML of the guest with a disk.
func (g *checkedGuest) domain(disk string) string {
	return fmt.Sprintf(`<domain type='qemu'><name>vm</name><uuid>0b1f6a52-3c0e-4b57-9a55-0c1d2e3f4a50</uuid><memory unit='MiB'>192</memory><vcpu>2</vcpu>
		<memoryBacking><source type='memfd'/><access mode='shared'/></memoryBacking>
		<os><type arch='x86_64' machine='pc'>hvm</type><kernel>%[1]s/vmlinuz</kernel><initrd>%[1]s/initrd</initrd>
		<cmdline>console=ttyS0 quiet no_timer_check rdinit=/pagecheck</cmdline></os><features><acpi/></features>
		<devices><emulator>%[1]s/qemu</emulator>%[2]s<controller type='usb' model='none'/><memballoon model='none'/><serial type='file'><source path='%[1]s/console' append='on'/></serial>
		<serial type='unix'><source mode='connect' path='%[1]s/port'/></serial></devices></domain>`, g.dir, disk)
}

func (g *checkedGuest) listen(conn net.Conn) {
	defer conn.Close()
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		var done, failed, wrong, longest, size int64
		if _, err := fmt.Sscanf(lines.Text(), "%d %d %d %d %d end", &done, &failed, &wrong, &longest, &size); err != nil {
			continue // a migration has cut the line
		}
		g.mu.Lock()
		g.pause = max(g.pause, time.Duration(longest)*time.Millisecond)
		if done > g.done {
			if g.done > 0 {
				g.pause = max(g.pause, time.Since(g.moved))
			}
			g.done, g.moved = done, time.Now()
		}
		g.failed, g.wrong, g.size = max(g.failed, failed), max(g.wrong, wrong), size
		g.mu.Unlock()
	}
}

// goesOn waits for further requests and for a size of the disk, and returns the longest pause since the last call. It
// fails for an error, a wrong page, or no progress within the limit.
func (g *checkedGuest) goesOn(size int64, limit time.Duration) (time.Duration, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for goal, began := g.done+500, time.Now(); g.failed == 0 && g.wrong == 0; {
		if g.done >= goal && g.size == size {
			pause := g.pause
			g.pause = 0
			return pause.Round(time.Millisecond), nil
		} else if time.Since(began) > limit {
			return 0, fmt.Errorf("the guest stands at request %d, with a disk of %d bytes", g.done, g.size)
		}
		g.mu.Unlock()
		time.Sleep(10 * time.Millisecond)
		g.mu.Lock()
	}
	return 0, fmt.Errorf("of %d requests, %d have failed, and a page was wrong %d times", g.done, g.failed, g.wrong)
}
