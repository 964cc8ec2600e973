package e2e

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/internal/need"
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

func bootLinuxHost(t *testing.T) *linuxHost {
	t.Helper()
	out, guestOut, err := os.Pipe()
	must(t, err)
	h := &linuxHost{t: t, dir: t.TempDir(), out: out, lines: bufio.NewScanner(out)}
	cmd := exec.Command("../../../scripts/initiator-guest.sh", h.dir)
	cmd.Stdout, cmd.Stderr = guestOut, guestOut
	h.in, err = cmd.StdinPipe()
	must(t, err)
	must(t, cmd.Start())
	guestOut.Close()
	end := func() { _, _, _ = cmd.Process.Kill(), cmd.Wait(), out.Close() }
	t.Cleanup(func() {
		if end(); t.Failed() {
			console, _ := os.ReadFile(h.dir + "/console")
			t.Logf("the guest's console:\n%s", console)
		}
	})
	if said, code := h.answer(10 * time.Minute); code != 0 { // it may have to download its kernel
		if end(); strings.Contains(said, "initiator-guest.sh: ") {
			need.Missing(t, "%s", said)
		}
		t.Fatalf("the guest does not boot: %s", said)
	}
	h.must("modprobe -a nvme-tcp ext4 && nvme gen-hostnqn >/etc/nvme/hostnqn && cat /proc/sys/kernel/random/uuid >/etc/nvme/hostid")
	return h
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

func (h *linuxHost) try(format string, args ...any) (said string, code int) {
	h.t.Helper()
	fmt.Fprintf(h.in, format+"\n", args...)
	if said, code = h.answer(2 * patience); code < 0 {
		h.t.Fatalf("no end of %s: %s", fmt.Sprintf(format, args...), said)
	}
	return said, code
}

func (h *linuxHost) must(format string, args ...any) string {
	h.t.Helper()
	said, code := h.try(format, args...)
	if code != 0 {
		h.t.Fatalf("%s: exit code %d: %s", fmt.Sprintf(format, args...), code, said)
	}
	return said
}

func (h *linuxHost) until(format string, args ...any) {
	h.t.Helper()
	h.must("until "+format+"; do sleep 0.2; done", args...)
}

// startLoad has fio write and verify the file /mnt/load until endLoad.
func (h *linuxHost) startLoad() {
	h.t.Helper()
	h.must("fio --name=load --filename=/mnt/load --size=4M --rw=randwrite --bssplit=4k/80:64k/20 --ioengine=libaio --iodepth=8 --direct=1 " +
		"--rate_iops=100 --verify=crc32c --verify_backlog=16 --verify_fatal=1 --verify_state_save=0 --time_based --runtime=24h --thread " +
		"--clocksource=clock_gettime --eta=never --output-format=terse --output=/tmp/load & load=$!")
	h.progress()
}

// progress waits until the load has both written and read something, or has ended.
func (h *linuxHost) progress() {
	h.t.Helper()
	h.must("stat=/sys/dev/block/$(mountpoint -d /mnt)/stat && read -ra a <$stat")
	h.until("read -ra b <$stat; ((b[0] > a[0] + 20 && b[4] > a[4] + 20)) || ! kill -0 $load")
}

// endLoad returns the longest time that a request has taken.
func (h *linuxHost) endLoad() (longest time.Duration) {
	h.t.Helper()
	said := h.must("kill -INT $load && { wait $load; grep '^3;' /tmp/load; }")
	const errorField, longestRead, longestWrite = 4, 38, 79
	fields := strings.Split(said, ";")
	if len(fields) <= longestWrite || fields[errorField] != "0" {
		h.t.Fatalf("fio says: %s", said)
	}
	for _, i := range []int{longestRead, longestWrite} {
		micros, err := strconv.Atoi(fields[i])
		must(h.t, err)
		longest = max(longest, time.Duration(micros)*time.Microsecond)
	}
	return longest
}

// checkFileSystem unmounts /mnt, and wants it clean.
func (h *linuxHost) checkFileSystem(device string) {
	h.t.Helper()
	h.must("umount /mnt && e2fsck -fn %s && ! dmesg | grep -E 'EXT4-fs (error|warning)|Call Trace'", device)
}
