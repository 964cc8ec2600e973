package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	nbdclient "github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/pki"
)

// site is an installation in a temporary directory. Its first error ends ctx, and then its methods do nothing.
type site struct {
	ctx      context.Context
	fail     context.CancelCauseFunc
	bin, dir string
	cluster  *playground.Cluster // nil on one machine
	gateway  *exec.Cmd
	control  *control.Client
	pids     []int // of all servers
}

func (s *site) check(err error) (ok bool) {
	if err != nil {
		s.fail(err)
	}
	return s.ctx.Err() == nil
}

// checked is check for a call with a result.
func (s *site) checked(_ any, err error) { s.check(err) }

func startSite(ctx context.Context, bin string, cluster bool, flags ...string) *site {
	dir, err := os.MkdirTemp("", "bench-scale")
	s := &site{bin: bin, dir: dir}
	s.ctx, s.fail = context.WithCancelCause(ctx)
	if !s.check(err) {
		return s
	}
	starting, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	storage := "--data-dir=data"
	if cluster {
		s.cluster = &playground.Cluster{Dir: dir + "/cluster", Program: bin}
		status, err := s.cluster.Up(starting, playground.Options{TLS: pki.ModeRequire, TLSDir: dir + "/tls"})
		if !s.check(err) {
			return s
		}
		storage, s.pids = "--mds="+status.MDS[0].Address, []int{status.MDS[0].PID}
		for _, server := range status.Chunkservers {
			s.pids = append(s.pids, server.PID)
		}
	}
	s.gateway = s.command(append([]string{"serve", storage, "--nbd-listen=unix:" + dir + "/nbd"}, flags...)...)
	if !s.check(s.gateway.Start()) {
		return s
	}
	s.pids = append(s.pids, s.gateway.Process.Pid)
	for s.command("health").Run() != nil && s.check(starting.Err()) {
		time.Sleep(50 * time.Millisecond)
	}
	s.control, err = control.Dial(s.ctx, "unix:"+dir+"/control")
	s.check(err)
	return s
}

func (s *site) stop() {
	s.fail(nil) // which kills the gateway
	if s.control != nil {
		_ = s.control.Close()
	}
	if s.gateway != nil {
		_ = s.gateway.Wait()
	}
	var err error
	if s.cluster != nil {
		err = s.cluster.Down(context.Background(), syscall.SIGKILL)
	}
	if err = errors.Join(err, os.RemoveAll(s.dir)); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
	}
}

func (s *site) command(args ...string) *exec.Cmd {
	c := exec.CommandContext(s.ctx, s.bin, args...)
	c.Dir = s.dir
	c.Env = []string{"PATH=" + os.Getenv("PATH"), "CURVE_CONFIG=/dev/null", "CURVE_CONTROL=unix:" + s.dir + "/control", "CURVE_TLS_DIR=" + s.dir + "/tls"}
	return c
}

// run runs a command line, whose words have no spaces.
func (s *site) run(format string, args ...any) string {
	line := fmt.Sprintf(format, args...)
	out, err := s.command(strings.Fields(line)...).CombinedOutput()
	if err != nil {
		s.fail(fmt.Errorf("%s: %w: %s", line, err, out))
	}
	return string(out)
}

// each calls do for the numbers in [from, to), several at a time.
func (s *site) each(from, to int, do func(i int)) {
	var calls errgroup.Group
	calls.SetLimit(16)
	for i := from; i < to && s.check(nil); i++ {
		calls.Go(func() error { do(i); return nil })
	}
	_ = calls.Wait() // ctx has the error
}

func (s *site) create(name string, size int64) {
	if s.check(nil) {
		s.checked(s.control.CreateVolume(s.ctx, backend.VolumeSpec{Name: name, Size: size}))
	}
}

// write writes a new block at i times step, for each i in [from, to).
func (s *site) write(volume string, from, to int, step uint64) {
	conn, err := nbdclient.Open(s.ctx, nbdclient.Target{Network: "unix", Address: s.dir + "/nbd", Export: volume}, nbdclient.Options{})
	if !s.check(err) {
		return
	}
	block := fmt.Appendf(nil, "%4096d", time.Now().UnixNano())
	s.each(from, to, func(i int) { s.check(conn.Write(s.ctx, block, uint64(i)*step, 0)) })
	s.check(errors.Join(conn.Flush(s.ctx), conn.Disconnect(s.ctx)))
}
