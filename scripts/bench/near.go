package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// In the sets "near" and "far", each chunkserver is a machine of its own, with its own host name and address. The first one
// shares its machine with the gateway. The set "far" delays every link but the one between these two.

const (
	farDelay = 250 * time.Microsecond
	// nearHost is where the gateway reaches the server on its own machine. Packets from and to it are never delayed.
	nearHost = "127.0.1.1"
	// slowReadsPerSecond makes a read from a slow disk take 50 ms.
	slowReadsPerSecond = 20
)

// readLoad reads every block of a volume once.
type readLoad struct {
	blockKiB, depth int
	random, cached  bool
	// written has the client write a block first, on the same connection.
	written bool
}

func nearRows() (rows []lifeRow) {
	full := (*subject).full
	for _, written := range []bool{true, false} {
		client := map[bool]string{true: "writer: ", false: "reader: "}[written]
		add := func(name string, l readLoad) {
			l.written = written
			rows = append(rows, lifeRow{client + name, medium, full, l.run})
		}
		add("cold 1M reads, depth 16", readLoad{blockKiB: 1024, depth: 16})
		add("cold 4k reads, depth 1", readLoad{blockKiB: 4, depth: 1, random: true})
		add("cold 4k reads, depth 32", readLoad{blockKiB: 4, depth: 32, random: true})
		add("cached 4k reads, depth 1", readLoad{blockKiB: 4, depth: 1, random: true, cached: true})
		add("cached 4k reads, depth 32", readLoad{blockKiB: 4, depth: 32, random: true, cached: true})
		rows = append(rows,
			lifeRow{client + "slow disk here, 4k reads, depth 1", medium, full, readLoad{4, 1, true, false, written}.withSlowDisk(0)},
			lifeRow{client + "slow disk elsewhere, 4k reads, depth 32", medium, full, readLoad{4, 32, true, false, written}.withSlowDisk(1)})
	}
	return append(rows,
		lifeRow{"8k log writes, each flushed", medium, full, passes(logWrites)},
		lifeRow{"4k random writes, depth 32", medium, full, passes("--rw=randwrite --bs=4k --iodepth=32")},
		lifeRow{"1M writes, depth 16", medium, full, passes(largeWrites)})
}

// runNear runs the set "near", or with a delay the set "far".
func runNear(c config, delay time.Duration) error {
	if !isolated() {
		return errors.New("the sets near and far need root and ip, and cannot run with CURVEBS_MDS")
	}
	run := func() error {
		_, err := runLife(c, "machines", nearRows())
		return err
	}
	if delay == 0 {
		return run()
	}
	return withDelay(delay, "cubic", run)
}

// run has fio replay a list of requests, which is its only way to write once and then only read.
func (l readLoad) run(s *subject, volume string, length time.Duration) result {
	size := l.blockKiB << 10
	blocks := rand.Perm(s.sizeMiB << 20 / size)
	if !l.random {
		slices.Sort(blocks)
	}
	requests := []byte("fio version 2 iolog\nv add\nv open\n")
	if l.written {
		requests = append(requests, "v write 0 4096\n"...)
	}
	for _, block := range blocks {
		requests = fmt.Appendf(requests, "v read %d %d\n", block*size, size)
	}
	list := filepath.Join(s.dir, "requests")
	s.ok(os.WriteFile(list, requests, 0o600))
	syscall.Sync()
	pattern := "--read_iolog=" + list
	if s.startCeph != nil { // fio crashes if it replays a list on librbd. Ceph treats writers and readers alike.
		pattern = map[bool]string{false: "--rw=read", true: "--rw=randread"}[l.random]
	}
	job := fmt.Sprintf("%s --bs=%d --iodepth=%d", pattern, size, l.depth)
	if !l.cached {
		return passes(job)(s, volume, length)
	}
	chunks, _ := filepath.Glob(filepath.Join(s.machinesDir(), "*", "chunks"))
	defer pinAll(chunks, unix.Mlock)()
	if s.startCeph != nil { // It has a cache of its own.
		s.job(volume, "--rw=read --bs=128k --iodepth=32")
	}
	var t tally
	for t.took < length && s.ok(nil) {
		s.cachedPass(&t, volume, job, length-t.took)
	}
	return t.result()
}

// withSlowDisk is run while a control group throttles the disk reads of the server on one machine.
func (l readLoad) withSlowDisk(machine int) func(*subject, string, time.Duration) result {
	return func(s *subject, volume string, length time.Duration) result {
		root, limit, format := "/sys/fs/cgroup/blkio", "blkio.throttle.read_iops_device", "%d:%d %d"
		if _, err := os.Stat(root); err != nil { // cgroup v2
			root, limit, format = "/sys/fs/cgroup", "io.max", "%d:%d riops=%d"
		}
		group, err := os.MkdirTemp(root, "bench-")
		if !s.ok(err) {
			return result{}
		}
		defer os.Remove(group)
		write := func(dir, file, format string, args ...any) {
			s.ok(os.WriteFile(filepath.Join(dir, file), fmt.Appendf(nil, format, args...), 0))
		}
		var dir unix.Stat_t
		s.ok(unix.Stat(s.dir, &dir))
		pid := s.others[1+machine].pid // The MDS or Ceph's monitor comes first.
		write(group, limit, format, unix.Major(dir.Dev), unix.Minor(dir.Dev), slowReadsPerSecond)
		write(group, "cgroup.procs", "%d", pid)
		defer write(root, "cgroup.procs", "%d", pid)
		return l.run(s, volume, length)
	}
}

func (c config) machinesDir() string { return filepath.Join(c.dir, "machines"+c.label) }

// startMachines starts the cluster at t.mds, and gives each machine the same number of leaders.
func (t *trial) startMachines() {
	_, err := pki.Found(t.tlsDir())
	t.ok(err)
	t.down = func() {}
	t.startServer("mds", nil, "mds", "--listen", t.mds, "--min-servers", fmt.Sprint(t.machines), "--copysets", fmt.Sprint(max(t.copysets, 2*t.machines)))
	t.addDisks("default")
	led := map[string]int{}
	for _, c := range t.awaitCopysets(1) {
		leader := slices.MinFunc(c.Peers, func(a, b string) int { return led[a] - led[b] })
		led[leader]++
		t.output(t.bin, "leader", "transfer", "--mds", t.mds, "--copyset", fmt.Sprint(c.ID), "--to", leader)
	}
}

// addDisks starts a chunkserver for a pool on each machine.
func (t *trial) addDisks(pool string) {
	for i := range t.machines {
		host, peerHost, wrapper := nearHost, "127.0.0.1", []string(nil)
		if i > 0 {
			host = fmt.Sprint("127.0.0.", 1+i)
			peerHost = host
			wrapper = []string{"unshare", "--uts", "sh", "-c", `hostname "$0" && exec "$@"`, fmt.Sprint("machine", 1+i)}
		}
		t.startServer(fmt.Sprint(pool, 1+i), wrapper, "chunkserver", "--mds", t.mds, "--pool", pool, "--listen", host+":0", "--peer-listen", peerHost+":0")
	}
}

// startServer gives a server its share of the processors, as `cluster up` does.
func (t *trial) startServer(name string, wrapper []string, args ...string) {
	share := fmt.Sprint("GOMAXPROCS=", max(1, runtime.GOMAXPROCS(0)/t.machines))
	flags := []string{"--config", os.DevNull, "--log-level", "error", "--data-dir", filepath.Join(t.machinesDir(), name)}
	pid, kill := t.background(syscall.SIGKILL, slices.Concat(wrapper, []string{"env", share, t.bin}, args, flags)...)
	down := t.down
	t.others = append(t.others, process{name, pid})
	t.down = func() {
		kill()
		down()
	}
}

// awaitCopysets returns the copysets once there are at least n, and each has a leader.
func (t *trial) awaitCopysets(n int) (copysets []topology.Copyset) {
	t.until("the start of the cluster", func() bool {
		out, _ := exec.Command(t.bin, "cluster", "status", "--mds", t.mds, "--tls", string(t.tls), "--tls-dir", t.tlsDir(), "-o", "json").Output() // It fails meanwhile.
		var status struct{ Copysets []topology.Copyset }
		_ = json.Unmarshal(out, &status)
		copysets = status.Copysets
		return len(copysets) >= n && !slices.ContainsFunc(copysets, func(c topology.Copyset) bool { return c.Leader == "" })
	})
	return copysets
}

// cephInstalled reports whether Ceph can be a peer.
func cephInstalled() bool {
	_, err := exec.LookPath("ceph-osd")
	return err == nil
}
