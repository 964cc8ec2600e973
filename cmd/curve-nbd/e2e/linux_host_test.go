package e2e

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/need"
)

// linuxHost is a guest of scripts/initiator-guest.sh, which runs shell commands.
type linuxHost struct {
	t *testing.T
	// dir is its working directory.
	dir   string
	in    io.Writer
	out   *os.File
	lines *bufio.Scanner
}

const guestScript = "../../../scripts/initiator-guest.sh"

// needLinuxHost checks the tools of a guest, and downloads its kernel if that is missing.
func needLinuxHost(t *testing.T) {
	t.Helper()
	if said, err := exec.Command(guestScript, "--fetch").CombinedOutput(); strings.Contains(string(said), "initiator-guest.sh: ") {
		need.Missing(t, "%s", said)
	} else if err != nil {
		t.Fatalf("%v: %s", err, said)
	}
}

func bootLinuxHost(t *testing.T) *linuxHost {
	t.Helper()
	needLinuxHost(t)
	h := startLinuxHost(t, 2, nil)
	h.awaitBoot()
	return h
}

func startLinuxHost(t *testing.T, cpus int, as *syscall.SysProcAttr) *linuxHost {
	t.Helper()
	out, guestOut, err := os.Pipe()
	must(t, err)
	h := &linuxHost{t: t, dir: t.TempDir(), out: out, lines: bufio.NewScanner(out)}
	cmd := exec.Command(guestScript, h.dir)
	cmd.Env = append(os.Environ(), "GUEST_CPUS="+itoa(cpus))
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = guestOut, guestOut, as
	h.in, err = cmd.StdinPipe()
	must(t, err)
	must(t, cmd.Start())
	guestOut.Close()
	t.Cleanup(func() {
		_, _, _ = cmd.Process.Kill(), cmd.Wait(), out.Close()
		if t.Failed() {
			console, _ := os.ReadFile(h.dir + "/console")
			t.Logf("the guest's console:\n%s", console)
		}
	})
	return h
}

func (h *linuxHost) awaitBoot() {
	h.t.Helper()
	if said, code := h.answer(2 * testTimeout); code != 0 {
		h.t.Fatalf("the guest does not boot: %s", said)
	}
	h.must("modprobe -a nvme-tcp ext4 && nvme gen-hostnqn >/etc/nvme/hostnqn && cat /proc/sys/kernel/random/uuid >/etc/nvme/hostid")
}

// answer returns the code -1 if the guest hangs or has ended.
func (h *linuxHost) answer(within time.Duration) (said string, code int) {
	must(h.t, h.out.SetReadDeadline(time.Now().Add(within)))
	for h.lines.Scan() {
		if _, err := fmt.Sscanf(h.lines.Text(), "status %d", &code); err == nil {
			return strings.TrimSpace(said), code
		}
		said += h.lines.Text() + "\n"
	}
	return said, -1
}

// linuxHosts run the same commands at the same time.
type linuxHosts []*linuxHost

// must returns what each has said.
func (hosts linuxHosts) must(format string, args ...any) (all []string) {
	t, command := hosts[0].t, fmt.Sprintf(format, args...)
	t.Helper()
	for _, h := range hosts {
		fmt.Fprintln(h.in, command)
	}
	for i, h := range hosts {
		said, code := h.answer(2 * testTimeout)
		if code < 0 {
			t.Fatalf("host %d: no end of %s: %s", i, command, said)
		} else if code != 0 {
			t.Fatalf("host %d: %s: exit code %d: %s", i, command, code, said)
		}
		all = append(all, said)
	}
	return all
}

func (h *linuxHost) must(format string, args ...any) string {
	h.t.Helper()
	return linuxHosts{h}.must(format, args...)[0]
}

func (h *linuxHost) until(format string, args ...any) {
	h.t.Helper()
	h.must("until "+format+"; do sleep 0.2; done", args...)
}

// startLoad has fio write and verify the file /mnt/load until endLoad.
func (h *linuxHost) startLoad() {
	h.t.Helper()
	h.must("loaded=/sys/dev/block/$(mountpoint -d /mnt)")
	linuxHosts{h}.startLoad("--name=load --filename=/mnt/load --size=4M --bssplit=4k/80:64k/20 --rate_iops=100")
}

func (h *linuxHost) progress()              { linuxHosts{h}.progress() }
func (h *linuxHost) endLoad() time.Duration { return linuxHosts{h}.endLoad() }

// startLoad starts jobs of fio. The guests' variable "loaded" must have the directories of their devices in sysfs.
func (hosts linuxHosts) startLoad(jobs string) {
	hosts[0].t.Helper()
	hosts.must("fio --rw=randwrite --ioengine=libaio --iodepth=8 --direct=1 --group_reporting --exitall_on_error "+
		"--verify=crc32c --verify_backlog=16 --verify_fatal=1 --verify_state_save=0 --time_based --runtime=24h --thread --disk_util=0 "+
		"--clocksource=clock_gettime --eta=never --output-format=terse --output=/tmp/load %s 2>/dev/console & load=$!", jobs)
	hosts.progress()
}

// progress waits until the load has both written and read more than its queue holds on each device, or has ended.
func (hosts linuxHosts) progress() {
	hosts[0].t.Helper()
	hosts.must("for d in $loaded; do read -ra a <$d/stat; " +
		"until read -ra b <$d/stat; ((b[0] > a[0] + 8 && b[4] > a[4] + 8)) || ! kill -0 $load; do sleep 0.2; done; done")
}

// endLoad returns the longest time that a request has taken.
func (hosts linuxHosts) endLoad() (longest time.Duration) {
	t := hosts[0].t
	t.Helper()
	for _, said := range hosts.must("kill -INT $load && { wait $load; grep '^3;' /tmp/load; }") {
		const errorField, longestRead, longestWrite = 4, 38, 79
		fields := strings.Split(said, ";")
		if len(fields) <= longestWrite || fields[errorField] != "0" {
			t.Fatalf("fio says: %s", said)
		}
		for _, i := range []int{longestRead, longestWrite} {
			micros, err := strconv.Atoi(fields[i])
			must(t, err)
			longest = max(longest, time.Duration(micros)*time.Microsecond)
		}
	}
	return longest
}

// checkFileSystem unmounts /mnt, and wants it clean.
func (h *linuxHost) checkFileSystem(device string) {
	h.t.Helper()
	h.must("umount /mnt && e2fsck -fn %s && ! dmesg | grep -E 'EXT4-fs (error|warning)|Call Trace'", device)
}
