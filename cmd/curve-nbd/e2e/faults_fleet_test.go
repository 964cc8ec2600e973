package e2e

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit/audit"
	"github.com/opencurve/curve-nbd/testkit/faults"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// The fault tests have a short form, which is part of every test run, and a long
// one, which judges the stalls too: a machine that is busy with other tests says
// nothing about those.
var longFaults = tier.LongFaults()

// inForm chooses between the short and the long form.
func inForm[T any](short, long T) T {
	if longFaults {
		return long
	}
	return short
}

// faultScale is CURVE_FAULTS_SCALE, or 1. It turns the long form into a soak test.
var faultScale = func() int {
	scale, err := strconv.Atoi(cmp.Or(os.Getenv("CURVE_FAULTS_SCALE"), "1"))
	if err != nil || scale < 1 {
		panic("CURVE_FAULTS_SCALE must be a whole number of at least 1")
	}
	return scale
}()

// scaled is inForm for a number of trials or the length of an outage: the long value grows with faultScale.
func scaled[T int | time.Duration](short, long T) T { return inForm(short, long*T(faultScale)) }

// parallelInShortForm saves time where stalls are not judged.
func parallelInShortForm(t *testing.T) {
	if !longFaults {
		t.Parallel()
	}
}

// fleet is a cluster whose servers this test runs itself, with proxies between
// them and in front of them.
type fleet struct {
	t *testing.T
	// whole is the test that the processes belong to; t may be a part of it.
	whole   *testing.T
	o       fleetOptions
	dir     string
	net     *faults.Network
	mds     *fleetServer
	servers map[string]*fleetServer // chunkservers by name: cs1, ...
	meta    *remote.Meta
	volumes *fleetVolumes
}

// fleetVolumes are what the parts of a test share: chunks take long to delete.
type fleetVolumes struct {
	log *audit.Log // of the volume "pg", nil before there is one
	// contended is the first block of the volume "contended" that no part used.
	contended int64
}

type fleetOptions struct {
	copysets int
	// dir, if set, has the data directories, which are named after their servers.
	dir string
	// chunkSize is that of the volumes whose replicas are compared, 0 for the default.
	chunkSize int64
	// requestBlocks is the size of the requests of a load, in blocks. Default 1.
	requestBlocks int
	// streams puts a faults.Streams in front of every chunkserver instead of a TCP
	// proxy. As that reads the frames, nothing is encrypted.
	streams bool
	// flags of every chunkserver, and mdsFlags of the MDS.
	flags, mdsFlags []string
	// defaultLease is for tests of who owns a volume. Otherwise a lease outlasts every
	// fault.
	defaultLease bool
	// anonymous is for tests that cut no links. To find out who dials may take the proxies longer, on a busy
	// machine, than servers wait for a connection.
	anonymous bool
}

// fleetServer is one process, through all its restarts.
type fleetServer struct {
	name string
	args func(s *fleetServer) []string
	// id is what the MDS gave a chunkserver.
	id backend.ServerID
	// listen and peer are where it listens, the same after a restart.
	listen, peer string
	chunkProxy   *faults.Proxy
	peerProxy    *faults.Proxy
	streams      *faults.Streams

	daemon *gateway // the process that runs now
}

func freeAddress(t *testing.T) string {
	t.Helper()
	address, err := faults.FreeAddress()
	must(t, err)
	return address
}

func startFleet(t *testing.T, o fleetOptions) *fleet {
	t.Helper()
	f := &fleet{t: t, whole: t, o: o, dir: cmp.Or(o.dir, socketDir(t)), net: faults.NewNetwork(1), servers: map[string]*fleetServer{}, volumes: &fleetVolumes{}}
	t.Cleanup(f.net.Close)
	f.mds = &fleetServer{name: "mds", listen: freeAddress(t), args: func(s *fleetServer) []string {
		args := []string{"mds", "--data-dir", filepath.Join(f.dir, "mds"), "--listen", s.listen, "--copysets", fmt.Sprint(o.copysets), "--min-servers", "3"}
		if !o.defaultLease {
			args = append(args, "--lease-ttl", "5m")
		}
		return append(args, o.mdsFlags...)
	}}
	f.start(f.mds)
	var err error
	if f.meta, err = remote.DialMeta([]string{f.mds.listen}, remote.MetaOptions{CallTimeout: testTimeout, Dialer: dialAs(t, pki.Admin, pki.MDS)}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.meta.Close() })
	for i := range 3 {
		s := f.newChunkserver(fmt.Sprintf("cs%d", i+1))
		f.servers[s.name] = s
	}
	f.start(f.byName()...)
	f.await("three chunkservers", func(ctx context.Context) bool {
		infos, err := f.meta.Servers(ctx)
		for _, info := range infos {
			for _, s := range f.servers {
				if info.Address == s.advertised() {
					s.id = info.ID
				}
			}
		}
		return err == nil && len(infos) == 3
	})
	f.awaitHealthy()
	return f
}

// nowhere is a target that refuses.
const nowhere = "127.0.0.1:1"

func (f *fleet) newChunkserver(name string) *fleetServer {
	s := &fleetServer{name: name, listen: freeAddress(f.t), peer: freeAddress(f.t)}
	var err error
	if f.o.streams {
		if s.streams, err = faults.NewStreams(nowhere); err != nil {
			f.t.Fatal(err)
		}
		f.t.Cleanup(s.streams.Close)
	} else if s.chunkProxy, err = f.net.Listen(name, nowhere); err != nil {
		f.t.Fatal(err)
	}
	if s.peerProxy, err = f.net.Listen(name, nowhere); err != nil {
		f.t.Fatal(err)
	}
	s.args = func(s *fleetServer) []string {
		return append([]string{"chunkserver", "--data-dir", filepath.Join(f.dir, name), "--mds", f.mds.listen,
			"--listen", s.listen, "--peer-listen", s.peer, "--zone", name,
			"--advertise", s.advertised(), "--advertise-peer", s.peerProxy.Addr(), "--reserve", "64M",
			// The last ones of a cluster have nobody to hand over to.
			"--drain-timeout", "2s"}, f.o.flags...)
	}
	return s
}

func (s *fleetServer) advertised() string {
	if s.streams != nil {
		return s.streams.Addr()
	}
	return s.chunkProxy.Addr()
}

// at is the fleet for a part of the test.
func (f *fleet) at(t *testing.T) *fleet {
	part := *f
	part.t = t
	return &part
}

// start runs a server and waits until it listens.
func (f *fleet) start(servers ...*fleetServer) {
	f.t.Helper()
	for _, s := range servers {
		f.launch(s)
	}
	for _, s := range servers {
		f.awaitListening(s)
	}
}

func (f *fleet) variables() []string {
	if f.o.streams {
		return []string{"CURVE_TLS=off"}
	}
	return nil
}

func (f *fleet) launch(s *fleetServer) {
	f.t.Helper()
	path := program
	if slices.Contains(s.args(s), "--unfenced") || slices.Contains(s.args(s), "--snapshot-every") {
		path = plantedProgram(f.t)
	}
	s.daemon = launchProgram(f.whole, path, f.variables(), s.args(s)...)
	f.identify(s.daemon.cmd.Process.Pid, s.name)
}

// plantedProgram returns a build of the program with the tag planted, which has the flags --unfenced and --snapshot-every.
func plantedProgram(t *testing.T) string {
	t.Helper()
	path, err := buildPlanted()
	must(t, err)
	return path
}

var buildPlanted = sync.OnceValues(func() (string, error) {
	path := program + "-planted"
	out, err := exec.Command("go", "build", "-tags", "planted", "-o", path, "..").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("build the program with the tag planted: %w\n%s", err, out)
	}
	return path, nil
})

func (f *fleet) identify(pid int, name string) {
	if !f.o.anonymous {
		f.net.Identify(pid, name)
	}
}

func (f *fleet) awaitListening(s *fleetServer) {
	f.t.Helper()
	if s == f.mds {
		s.listen = s.daemon.address("mds")
		return
	}
	s.listen, s.peer = s.daemon.address("chunkserver"), s.daemon.address("peers")
	s.peerProxy.SetTarget(s.peer)
	if s.streams != nil {
		s.streams.SetTarget(s.listen)
	} else {
		s.chunkProxy.SetTarget(s.listen)
	}
}

func (f *fleet) kill(s *fleetServer) {
	f.t.Helper()
	s.daemon.signal(syscall.SIGKILL)
	s.daemon.wait()
}

// stop lets a server hang until resume.
func (f *fleet) stop(s *fleetServer) {
	f.t.Helper()
	s.daemon.standStill()
}

func (f *fleet) resume(s *fleetServer) {
	f.t.Helper()
	s.daemon.signal(syscall.SIGCONT)
}

// terminate ends a server in good order.
func (f *fleet) terminate(s *fleetServer) {
	f.t.Helper()
	s.daemon.stop()
}

// byName lists the chunkservers in order.
func (f *fleet) byName() []*fleetServer {
	var list []*fleetServer
	for _, name := range slices.Sorted(maps.Keys(f.servers)) {
		list = append(list, f.servers[name])
	}
	return list
}

func (f *fleet) byID(id backend.ServerID) *fleetServer {
	for _, s := range f.servers {
		if s.id == id {
			return s
		}
	}
	return nil
}

// serve starts a gateway.
func (f *fleet) serve(args ...string) *gateway {
	f.t.Helper()
	socket := filepath.Join(socketDir(f.whole), "nbd.sock")
	g := serve(f.whole, f.variables(), append([]string{"--mds", f.mds.listen, "--nbd-listen", "unix:" + socket}, args...)...)
	f.identify(g.cmd.Process.Pid, "gateway")
	return g
}
