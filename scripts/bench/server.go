package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	nbdclient "github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/scripts/iscsitarget"
)

// server is one server under test: of NBD, on a unix socket of its own, or of iSCSI.
type server struct {
	name   string
	socket string
	export string
	argv   []string
	setup  [][]string // commands to run once it listens
	env    []string   // more variables for them and for the server
	// cleanup is a command to run before it stops, if it became ready.
	cleanup []string
	ready   bool
	// old: it is the build of the flag -old.
	old bool
	// tlsHome has the certificates of fio, if it is to encrypt.
	tlsHome string
	files   []string // sparse files to make first
	size    int64
	// file is set where there is no server and fio works on the file.
	file string
	// startTarget starts an iSCSI target, which is then target. counts is how many
	// requests of a workload fill the time of a run.
	startTarget func() (*iscsitarget.Target, error)
	target      *iscsitarget.Target
	counts      map[string]int
	// startCeph is set where there is no gateway, and fio is a client of Ceph.
	startCeph func() error
	// vhost, if set, is the vhost-user socket that is measured, and front is the qemu-storage-daemon that serves it.
	// shares is set if another server has started the gateway behind it.
	vhost  string
	front  *exec.Cmd
	shares *server
	// portal, if set, is the TCP address that is measured, with the client that dial returns.
	portal string
	dial   func(address string) (lightClient, error)
	// around, if set, calls each run through the portal.
	around func(w workload, run func() error) error
	// control is the address of our gateway's control socket, and mds that of its cluster.
	control, mds string
	cluster      *playground.Cluster
	// others are processes that serve with it; down ends them.
	others []process
	down   func()
	// age, where there is one, makes the servers as old as those that serve for long. It runs once, after
	// the export was filled. steady: runs say whether they end as fast as they begin.
	age    func() error
	steady bool
	// evenLeaders are the commands that give each chunkserver the same number of leaders.
	evenLeaders [][]string

	cmd *exec.Cmd
	log bytes.Buffer
}

type process struct {
	name string
	pid  int
}

// serversOf lists the servers of a comparison; ours is the first, the one that
// ratios are taken against the second.
func serversOf(set string, c config) ([]*server, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	size := fmt.Sprintf("%dM", c.sizeMiB)
	mk := func(name string, argv ...string) *server {
		id := strings.NewReplacer(" ", "-", "/", "-").Replace(set + "-" + name)
		s := &server{name: name, socket: filepath.Join(c.dir, id+".sock"), size: int64(c.sizeMiB) << 20}
		for _, a := range argv {
			a = strings.ReplaceAll(a, "{sock}", s.socket)
			s.argv = append(s.argv, strings.ReplaceAll(a, "{dir}", filepath.Join(c.dir, id)))
		}
		return s
	}
	file := func(s *server) *server {
		s.files = append(s.files, s.argv[len(s.argv)-1])
		return s
	}
	ours := func(flags ...string) *server {
		control := "unix:" + filepath.Join(c.dir, set+c.label+"-control.sock")
		argv := append([]string{c.bin, "serve", "--nbd-listen", "unix:{sock}", "--log-level", "warn"}, flags...)
		s := mk("curve-nbd "+set+c.label, argv...)
		s.export, s.control = "bench", control
		s.env = []string{"CURVE_CONTROL=" + control, "CURVE_TLS_DIR=" + c.tlsDir()}
		s.setup = [][]string{{c.bin, "volume", "create", "bench", "--size", size}}
		return s
	}
	switch set {
	case "memory":
		return []*server{
			ours("--memory"),
			mk("nbdkit memory", "nbdkit", "-f", "-U", "{sock}", "memory", size),
			mk("nbdkit --no-sr", "nbdkit", "-f", "--no-sr", "-U", "{sock}", "memory", size),
			mk("nbdkit -t 1", "nbdkit", "-f", "-t", "1", "-U", "{sock}", "memory", size),
			mk("go-nbd memory", self, "go-nbd", "{sock}", "memory", size),
		}, nil
	case "file":
		return []*server{
			ours("--data-dir", "{dir}"),
			file(mk("nbdkit file", "nbdkit", "-f", "-U", "{sock}", "file", "{dir}.img")),
			file(mk("qemu-nbd", "qemu-nbd", "-f", "raw", "-t", "-e", "16", "-k", "{sock}", "{dir}.img")),
			file(mk("go-nbd file", self, "go-nbd", "{sock}", "file", "{dir}.img")),
		}, nil

	case "tls":
		return withTLS(c, ours("--memory", "--nbd-tls", "require"),
			mk("nbdkit tls", "nbdkit", "-f", "--tls=require", "--tls-verify-peer", "--tls-certificates="+c.tlsDir(), "-U", "{sock}", "memory", size))
	case "cluster":
		return clusterServers(c, ours)
	case "machines":
		mds, err := freeAddress()
		s := ours("--mds", mds)
		s.mds = mds
		s.env = append(s.env, "CURVE_TLS="+string(c.tls))
		return []*server{s}, err
	case "sustained":
		return sustainedServers(c, ours)
	case "vhost", "vhost-cluster":
		return vhostServers(set, c, ours)
	case "nvme":
		return nvmeServers(c)
	case "sole-writer", "reader":
		return confirmedServers(set, c)
	case "copysets":
		return copysetServers(c)

	case "iscsi-memory", "iscsi-file":
		return iscsiServers(set, c)
	}
	return nil, fmt.Errorf("no comparison %q: choose life, life-cluster, life-delay, near, far, bulk, goroutines, memory, file, tls, cluster, sustained, copysets, soak, growth, snapshots, iscsi-memory, iscsi-file, nvme, nvme-idle, forwarded, sole-writer, reader, login, mirror, vhost, vhost-cluster or vhost-neighbours", set)
}

func (s *server) start() error {
	for _, f := range s.files {
		if err := os.WriteFile(f, nil, 0o600); err != nil {
			return err
		}
		if err := os.Truncate(f, s.size); err != nil {
			return err
		}
	}
	if s.file != "" || s.shares != nil {
		return nil
	}
	if s.startCeph != nil {
		return s.startCeph()
	}
	if s.startTarget != nil {
		var err error
		s.counts = make(map[string]int)
		s.target, err = s.startTarget()
		return err
	}
	if err := s.launch(); err != nil {
		return err
	}
	if err := s.waitListening(); err != nil {
		return err
	}
	for _, argv := range s.setup {
		if err := s.command(argv...); err != nil {
			return err
		}
	}
	s.ready = true
	return nil
}

func (s *server) launch() error {
	s.cmd = exec.Command(s.argv[0], s.argv[1:]...)
	s.cmd.Stderr, s.cmd.Env = &s.log, append(os.Environ(), s.env...)
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return s.cmd.Start()
}

// command runs a command with the variables of the server.
func (s *server) command(argv ...string) error {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), s.env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(argv, " "), err, out)
	}
	return nil
}

func (s *server) waitListening() error {
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if _, err := os.Stat(s.socket); err != nil {
			continue
		}
		if c, err := net.Dial("unix", s.socket); err == nil {
			// A full handshake comes with the first run; a bare hang-up here
			// would end some servers.
			defer c.Close()
			greeting := make([]byte, 18)
			_ = c.SetDeadline(time.Now().Add(time.Second))
			if _, err := c.Read(greeting); err == nil {
				_, err = c.Write([]byte{0, 0, 0, 1, 'I', 'H', 'A', 'V', 'E', 'O', 'P', 'T', 0, 0, 0, 2, 0, 0, 0, 0})
				return err
			}
		}
	}
	return fmt.Errorf("does not listen on %s: %s", s.socket, s.log.String())
}

func (s *server) waitPortal() error {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		if c, err := net.Dial("tcp", s.portal); err == nil {
			return c.Close()
		}
	}
	return fmt.Errorf("does not listen on %s: %s", s.portal, s.log.String())
}

// connectIdle opens an NBD connection that sends no request. Our gateway flushes a volume when its last client leaves,
// and the peers do not, so without this connection only we would pay for a flush after each run.
func (s *server) connectIdle() (*nbdclient.Conn, error) {
	target, err := nbdclient.ParseURI(s.uri())
	if err != nil {
		return nil, err
	}
	return nbdclient.Open(context.Background(), target, nbdclient.Options{})
}

func (s *server) uri() string { return "nbd+unix:///" + s.export + "?socket=" + s.socket }

func (s *server) stop() {
	if s.down != nil {
		defer s.down()
	}
	if s.front != nil && s.front.Process != nil {
		_, _ = s.front.Process.Kill(), s.front.Wait()
	}
	if s.ready && s.cleanup != nil {
		if err := s.command(s.cleanup...); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
	if s.target != nil {
		s.target.Stop()
	}
	if s.cmd == nil || s.cmd.Process == nil {
		return
	}
	_ = s.cmd.Process.Signal(syscall.SIGTERM)
	done := make(chan struct{})
	go func() { _ = s.cmd.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(5 * time.Second):
		_ = s.cmd.Process.Kill()
		<-done
	}
}

// result is one run of a workload.
type result struct {
	IOPS float64 `json:"iops"`
	// MiBps is bandwidth, CPUMicros the server's CPU time per IO.
	MiBps     float64 `json:"mib_per_s"`
	CPUMicros float64 `json:"server_cpu_us_per_io"`
	// ByProcess is CPUMicros of each process, where there are several.
	ByProcess []float64 `json:"by_process,omitempty"`
	// P999Millis is what one request in a thousand takes longer than.
	P999Millis float64 `json:"p99_9_ms"`
	// P99Millis is the same for one in a hundred.
	P99Millis float64 `json:"p99_ms,omitempty"`
	// DiskBytes is how many bytes the disk wrote for each byte that the client wrote, or the same for reads. 0 if unknown.
	DiskBytes float64 `json:"disk_bytes_per_byte,omitempty"`
	// DiskFlushes is how often the disk flushed its cache for each request.
	DiskFlushes float64 `json:"disk_flushes_per_io,omitempty"`
	// Steady is the rate in the last quarter of the run, divided by that in the second one. 0 if unknown.
	Steady float64 `json:"steady,omitempty"`
}

// run runs one workload; with no runtime it goes over the export once.
func (s *server) run(w workload, runtime time.Duration, sizeMiB int) (result, error) {
	if s.target != nil {
		return s.iscsi(w, runtime, sizeMiB)
	}
	if (s.vhost != "" || s.portal != "") && runtime > 0 {
		return s.guest(w, runtime, sizeMiB)
	}
	return s.fio(w, runtime, sizeMiB)
}

// fio runs one workload; with no runtime it goes over the export once.
func (s *server) fio(w workload, runtime time.Duration, sizeMiB int) (result, error) {
	uri := s.uri()
	if s.tlsHome != "" {
		uri = strings.Replace(uri, "nbd", "nbds", 1)
	}
	out := s.socket + ".fio.json"
	args := []string{"--name=bench", "--ioengine=nbd", "--uri=" + uri, "--rw=" + w.rw, "--bs=" + w.bs,
		"--iodepth=" + strconv.Itoa(w.depth), "--numjobs=" + strconv.Itoa(w.numJobs)}
	if s.file != "" {
		args, out = s.fileArgs(w), s.file+".fio.json"
	}
	if s.startCeph != nil {
		args = slices.Replace(args, 1, 3, "--ioengine=rbd", "--pool=rbd", "--rbdname=bench")
	}

	if strings.HasSuffix(w.name, "unaligned") {
		args = append(args, "--blockalign=4k", "--norandommap")
	}

	args = append(args, "--size="+strconv.Itoa(sizeMiB)+"M", "--group_reporting", "--output-format=json", "--output="+out)
	if runtime > 0 {
		args = append(args, fmt.Sprintf("--runtime=%dms", runtime.Milliseconds()))
	}
	if runtime > 0 && !w.cold() {
		args = append(args, "--time_based")
	}
	if s.steady && runtime > 0 {
		syscall.Sync() // or this server shares the disk with what the last one has left
		args = append(args, "--write_bw_log="+out, "--log_avg_msec="+strconv.Itoa(rateMillis))
		args = append(args, "--randrepeat=0") // or each round finds the blocks of the last one in a cache
	}
	patience := runtime + 10*time.Minute
	if runtime == 0 {
		patience += time.Duration(sizeMiB) * time.Second / 10 // a slow cluster fills 10 MiB/s
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	before, err := s.cpuTimes()
	if err != nil {
		return result{}, err
	}
	read, written := diskBytes(filepath.Dir(out), sectorsRead), diskBytes(filepath.Dir(out), sectorsWritten)
	fio := exec.CommandContext(ctx, "fio", args...)
	fio.Env = append(os.Environ(), s.env...)
	if s.tlsHome != "" {
		atHome(fio, s.tlsHome)
	}
	if text, err := fio.CombinedOutput(); err != nil {
		return result{}, fmt.Errorf("fio: %w: %s", err, text)
	}
	after, err := s.cpuTimes()
	if err != nil {
		return result{}, err
	}
	text, err := os.ReadFile(out)
	if err != nil {
		return result{}, err
	}
	if start := bytes.IndexByte(text, '{'); start > 0 {
		text = text[start:] // fio prints warnings there too
	}
	type side struct {
		IOPS     float64 `json:"iops"`
		BW       float64 `json:"bw_bytes"`
		Bytes    float64 `json:"io_bytes"`
		TotalIOs float64 `json:"total_ios"`
		Latency  struct {
			Percentile map[string]float64 `json:"percentile"`
		} `json:"clat_ns"`
	}
	var report struct{ Jobs []struct{ Read, Write side } }
	if err := json.Unmarshal(text, &report); err != nil || len(report.Jobs) != 1 {
		return result{}, fmt.Errorf("fio report: %v", err)
	}
	j := report.Jobs[0]
	r := result{IOPS: j.Read.IOPS + j.Write.IOPS, MiBps: (j.Read.BW + j.Write.BW) / (1 << 20)}
	r.P999Millis = max(j.Read.Latency.Percentile["99.900000"], j.Write.Latency.Percentile["99.900000"]) / 1e6
	r.P99Millis = max(j.Read.Latency.Percentile["99.000000"], j.Write.Latency.Percentile["99.000000"]) / 1e6
	if s.steady && j.Write.Bytes > 0 {
		syscall.Sync()
		r.DiskBytes = (diskBytes(filepath.Dir(out), sectorsWritten) - written) / j.Write.Bytes
	} else if s.steady {
		r.DiskBytes = (diskBytes(filepath.Dir(out), sectorsRead) - read) / j.Read.Bytes
	}
	if s.steady && runtime > 0 {
		if r.Steady, err = steadiness(out + "_bw.1.log"); err != nil {
			return result{}, err
		}
	}
	for i := range after {
		one := float64((after[i] - before[i]).Microseconds()) / (j.Read.TotalIOs + j.Write.TotalIOs)
		r.CPUMicros += one
		if len(after) > 1 {
			r.ByProcess = append(r.ByProcess, one)
		}
	}
	return r, nil
}

// cpuTimes are those of the server's process and the others, in order.
func (s *server) cpuTimes() ([]time.Duration, error) {
	if s.file != "" {
		return nil, nil
	}
	var own []process
	log := s.log.String
	if s.target != nil {
		own, log = []process{{s.name, s.target.PID()}}, s.target.Log
	} else if s.cmd != nil {
		own = []process{{s.name, s.cmd.Process.Pid}}
	}
	var times []time.Duration
	for _, p := range append(own, s.others...) {
		t, err := cpuTime(p.pid)
		if err != nil {
			return nil, fmt.Errorf("%s is gone: %w%s\n%s", p.name, err, s.keepLogs(), log())
		}
		times = append(times, t)
	}
	return times, nil
}

// cpuTime is user and system time of a process so far, to the clock tick (10 ms).
func cpuTime(pid int) (time.Duration, error) {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	stat, err := proc.Stat()
	return time.Duration(stat.CPUTime() * float64(time.Second)), err
}
