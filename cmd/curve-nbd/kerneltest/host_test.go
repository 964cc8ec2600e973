package kerneltest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

// testKilledAtRandom kills gateways at any moment of their first second, while the queue is being tuned as udev and
// tuned do it. Kernels differ in which of these files stop the device.
func testKilledAtRandom(t *testing.T) {
	const inARow = 5
	seed := rand.Uint64()
	random := rand.New(rand.NewPCG(seed, 0))
	kills, tuned := 0, 0
	underLoad(t, inForm(10, 200)/inARow, []string{"--timeout", "1s"}, func(g *gateway, dev string) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var tuning sync.WaitGroup
		tuning.Go(func() {
			for ; waits.Sleep(ctx, 30*time.Millisecond); tuned++ {
				file := filepath.Join("/sys/block", filepath.Base(dev), "queue", []string{"read_ahead_kb", "nr_requests", "max_sectors_kb"}[tuned%3])
				if err := os.WriteFile(file, []byte(strconv.Itoa(64<<(tuned%2))), 0); err != nil {
					t.Error(err)
				}
			}
		})
		for left := inARow; left > 0; left-- {
			time.Sleep(time.Duration(random.Int64N(int64(time.Second))))
			g.stop(syscall.SIGKILL)
			kills++
			if left > 1 {
				g.launch()
			}
		}
		g.start()
		g.until("the device is attached again", func() bool { m := g.mapped(); return len(m) == 1 && m[0].State == "attached" })
		stop()
		tuning.Wait()
	})
	t.Logf("checked %d kills and %d writes to the queue's files, with seed %d", kills, tuned, seed)
}

// testEarlierUser leaves a flag and partitions on a device number. There is no udev that would look at the next device.
func testEarlierUser(t *testing.T) {
	g := startGateway(t)
	dev := g.device("parted", "64M")
	must(t, "sh", "-c", "echo size=16MiB | sfdisk -q "+dev)
	must(t, "blockdev", "--setro", dev, dev+"p1")
	g.ok("unmap", dev)
	g.device("blank", "64M", "--device", dev)
	if _, err := os.Stat(dev + "p1"); err == nil {
		t.Error("a blank volume has the partition of another")
	}
	must(t, "dd", "if=/dev/zero", "of="+dev, "count=1")
	g.ok("unmap", dev)
	must(t, "mkfs.ext4", "-q", g.ok("map", "parted", "--device", dev)+"p1")
}

// testBootLines uses other volumes while one of the table is not mapped.
func testBootLines(t *testing.T) {
	g := startGateway(t)
	tab := "--tab=" + filepath.Join(g.dir, "curvetab")
	dev := g.device("db", "16M", "--boot", tab)
	g.ok("unmap", "--all")
	if other := g.device("scratch", "16M", tab); other == dev {
		t.Errorf("scratch has got %s, which /etc/fstab may name for db", dev)
	}
	g.device("intruder", "16M", "--boot", "--no-exclusive", "--device", dev, tab)
	for range 2 {
		g.ok("map", "--all", tab)
	}
	if list := g.mapped(); len(list) != 3 {
		t.Errorf("mapped: %+v", list)
	}
	for _, step := range [][2]string{
		{"scratch", "+\t" + dev + "\tdb\tdefaults\n+\tany\tintruder\tno-exclusive\n"}, {dev, "+\t" + dev + "\tdb\tdefaults\n"}, {"db", ""},
	} {
		g.ok("unmap", step[0], tab)
		if got := must(t, "cat", filepath.Join(g.dir, "curvetab")); got != step[1] {
			t.Errorf("after the unmap of %s, the table is %q", step[0], got)
		}
	}
}

func testMapsAtOnce(t *testing.T) {
	g := startGateway(t)
	g.starts = true
	devices := make([]string, 6) // more than the module has made
	for i := range devices {
		g.create(fmt.Sprint("v", i), "16M")
	}
	g.ok("stop")
	t.Setenv("CURVE_DATA_DIR", filepath.Join(g.dir, "data"))
	t.Setenv("CURVE_TAB", filepath.Join(g.dir, "curvetab"))
	var all sync.WaitGroup
	for i := range devices {
		all.Go(func() {
			o := g.run("map", "--boot", fmt.Sprint("v", i))
			devices[i] = o.out
			if o.code != 0 {
				t.Errorf("exit code %d: %s", o.code, o.errors)
			}
		})
	}
	all.Wait()
	slices.Sort(devices)
	if lines := must(t, "cat", os.Getenv("CURVE_TAB")); len(slices.Compact(devices)) != len(devices) || strings.Count(lines, "\n") != len(devices) {
		t.Errorf("the devices are %q, and the table is\n%s", devices, lines)
	}
	g.refused(4, "unmap --all", "stop")
	g.ok("stop", "--force")
	g.refused(6, "no gateway runs", "list-mapped")
	g.refused(6, "no gateway runs", "unmap", "v0")
	g.refused(3, "is not mapped", "unmap", "other")
	g.start()
}

func testMemoryPressure(t *testing.T) {
	g := startGateway(t)
	dir := mount(t, "ext4", g.device("v", "64M"))
	const noIO = 0x80000 // PF_MEMALLOC_NOIO
	for _, thread := range sure(procfs.AllThreads(g.cmd.Process.Pid))(t) {
		if stat, err := thread.Stat(); err == nil && stat.Flags&noIO == 0 {
			t.Errorf("thread %d is no IO flusher", thread.PID)
		}
	}
	if status := sure(sure(procfs.NewProc(g.cmd.Process.Pid))(t).NewStatus())(t); status.VmLck == 0 {
		t.Error("the program is not locked in memory")
	}
	must(t, "sh", "-ec", "cd "+dir+"; head -c 4M /dev/zero >swap; mkswap swap; swapon swap; truncate -s 1M image; modprobe loop; losetup -f image")
	if o := g.run("health"); o.code != 7 || !strings.Contains(o.out, "swap-on-volume") {
		t.Errorf("health with swap: exit code %d, %s", o.code, o.out)
	}
	g.ok("unmap", "--unmount", "v")
	g.ok("health")
}

// testCurveUsers maps the volumes of two users at one gateway, and one volume at two gateways.
func testCurveUsers(t *testing.T) {
	g, conf := startOnCurveBS(t)
	other := startGateway(t, "--curve-conf", conf, "--curve-user", "bob", "--data-dir", t.TempDir())
	g.create("a", "10G")
	other.create("b", "10G")
	tab, otherTab := "--tab="+filepath.Join(g.dir, "curvetab"), "--tab="+filepath.Join(other.dir, "curvetab")
	const ofAlice, ofBob = "cbd:pool//a_alice_", "cbd:pool//b_bob_"
	passes := func(text, from, to string) {
		t.Helper()
		got := must(t, "sh", "-ec", fmt.Sprintf("echo %s | dd of=%s bs=4k conv=sync oflag=direct; dd if=%s bs=4k count=1 iflag=direct", text, from, to))
		if !strings.HasPrefix(got, text) {
			t.Errorf("%s has %.10q after a write of %q to %s", to, got, text, from)
		}
	}
	g.ok("map", ofAlice, tab)
	dev := g.ok("map", ofBob, tab)
	g.ok("unmap", "--all")
	g.ok("map", "--all", tab)
	passes("first", dev, dev)
	other.refused(4, "for itself", "map", "--no-exclusive", ofBob, otherTab)
	g.stop(syscall.SIGKILL)
	g.start()
	passes("crashed", dev, dev)
	g.replace()
	passes("replaced", dev, dev)
	if list := g.ok("list-mapped"); !regexp.MustCompile(`(?m)^ *\d+ +` + ofBob + ` +` + dev + ` `).MatchString(list) { // as curve-csi reads it
		t.Errorf("list-mapped shows\n%s", list)
	}
	g.refused(1, `as user "bob"`, "unmap", "cbd:pool//b_alice_", tab)
	g.ok("unmap", ofBob, tab)

	g.refused(2, "blocks of 4096", "map", "--no-exclusive", "--block-size", "512", ofBob, tab)
	here, there := g.ok("map", "--no-exclusive", ofBob, tab), other.ok("map", "--no-exclusive", ofBob, otherTab)
	passes("to", here, there)
	g.stop(syscall.SIGKILL)
	g.start()
	passes("fro", there, here)
	passes("again", here, there)
}

// testReadme types the blocks of README.md that need root.
func testReadme(t *testing.T) {
	typed := "mkdir -p /etc/curve; echo mds.listen.addr=" + strings.Join(curvetest.Start(t, curvetest.Options{}).MDS(), ",") + " >/etc/curve/client.conf\n"
	defer os.Remove("/etc/curve/client.conf")
	for _, block := range regexp.MustCompile("(?s)```sh needs root[^\n]*\n(.*?)```").FindAllStringSubmatch(must(t, "cat", "README.md"), -1) {
		typed += strings.ReplaceAll(block[1], " && ", "; ") // the shell would overlook a failure before &&
	}
	shell := exec.Command("bash", "-exc", typed)
	shell.Dir, shell.Env = t.TempDir(), append(os.Environ(), "CURVE_CONFIG=/dev/null", "PATH="+filepath.Dir(os.Getenv("CURVE_NBD"))+":"+os.Getenv("PATH"))
	said, err := shell.CombinedOutput()
	if err != nil || !regexp.MustCompile(`(?s)\+ mkfs.ext4 /dev/nbd.*\+ fio .*iscsi://.*map alice/db`).Match(said) {
		t.Errorf("%v after\n%s", err, said)
	}
}
