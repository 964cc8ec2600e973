package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// eventually asks again until cond holds.
func (g *gateway) eventually(complaint string, cond func() bool) {
	g.t.Helper()
	poll.Wait{Limit: testTimeout, Every: time.Millisecond, Backoff: time.Second / 2}.Until(g.t, complaint, cond)
}

func TestSecondGatewayIsToldWhoHoldsTheData(t *testing.T) {
	t.Parallel()
	dataDir := t.TempDir()
	g := serve(t, nil, "--data-dir", dataDir, "--nbd-listen", "tcp:127.0.0.1:0")
	o := cli(t, nil, "serve", "--data-dir", dataDir, "--nbd-listen", "tcp:127.0.0.1:0",
		"--control", "unix:"+filepath.Join(socketDir(t), "c.sock"))
	if o.code != exitBusy || !strings.Contains(o.stderr, fmt.Sprintf("pid %d", g.cmd.Process.Pid)) || !strings.Contains(o.stderr, dataDir) {
		t.Errorf("exit code %d, want %d with the directory and the pid %d: %s", o.code, exitBusy, g.cmd.Process.Pid, o.stderr)
	}
	g.must("volume", "create", "unharmed", "--size", "1M")
}

func TestTermStopsWithZeroAndRemovesTheSockets(t *testing.T) {
	t.Parallel()
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		t.Run(s.String(), func(t *testing.T) {
			socket := filepath.Join(socketDir(t), "sub", "nbd.sock")
			g := serve(t, nil, "--memory", "--nbd-listen", "unix:"+socket)
			g.must("volume", "create", "pg", "--size", "1M")
			conn := g.open("pg") // an idle client does not keep it
			must(t, conn.Write(context.Background(), make([]byte, 4096), 0, 0))
			g.signal(s)
			if code := g.wait(); code != 0 {
				t.Errorf("exit code %d, want 0", code)
			}
			for _, path := range []string{socket, strings.TrimPrefix(g.control, "unix:")} {
				if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
					t.Errorf("socket %s is still there (%v)", path, err)
				}
			}
		})
	}
}

// throttledGateway serves a volume on which one of two requests has to wait
// for a minute or so, and has both in flight.
func throttledGateway(t *testing.T, args ...string) *gateway {
	t.Helper()
	g := serve(t, nil, append([]string{"--memory", "--nbd-listen", "tcp:127.0.0.1:0"}, args...)...)
	g.must("volume", "create", "slow", "--size", "16M", "--bps", "8K", "--bps-burst", "8K")
	conn := g.open("slow")
	for range 2 {
		r := &client.Request{Command: client.CmdWrite, Length: 1 << 19, Data: make([]byte, 1<<19)}
		must(t, conn.Start(context.Background(), r))
	}
	g.awaitQueued()
	return g
}

// awaitQueued waits until a request waits in the gateway's queues.
func (g *gateway) awaitQueued() {
	g.t.Helper()
	g.eventually("no request is in flight", func() bool {
		status := mustJSON[struct {
			Exports []struct {
				Queued int `json:"queued"`
			} `json:"exports"`
		}](g, "status")
		return len(status.Exports) == 1 && status.Exports[0].Queued > 0
	})
}

func TestSecondSignalExitsAtOnceWithOne(t *testing.T) {
	t.Parallel()
	g := throttledGateway(t)
	stopped := make(chan int, 1)
	g.signal(syscall.SIGTERM)
	g.awaitLog("stopping")
	go func() { stopped <- g.wait() }()
	for first := time.Now(); ; {
		select {
		case code := <-stopped:
			if took := time.Since(first); code != exitFailure || took < time.Second {
				t.Errorf("exit code %d after %v, want %d; for a second a signal only repeats the first", code, took, exitFailure)
			}
			return
		case <-time.After(100 * time.Millisecond):
			g.signal(syscall.SIGTERM)
		}
	}
}

func TestHealthIsGoodWhileAVolumeWaitsForItsOwnLimits(t *testing.T) {
	t.Parallel()
	if o := throttledGateway(t).cli("health", "--stall-after", "1ms"); o.code != 0 {
		t.Errorf("exit code %d: %s%s", o.code, o.stdout, o.stderr)
	}
}

func TestHealthIsDegradedWhileItStalls(t *testing.T) {
	t.Parallel()
	storage := curvetest.Start(t, curvetest.Options{})
	g := serve(t, nil, "--curve-mds", strings.Join(storage.MDS(), ","), "--curve-user", "alice", "--data-dir", t.TempDir())
	g.must("volume", "create", "alice/slow", "--size", "10G")
	conn, block := g.open("alice/slow"), make([]byte, 4096)
	must(t, conn.Write(t.Context(), block, 0, 0))
	storage.HoldLogs(true)
	defer storage.HoldLogs(false)
	must(t, conn.Start(context.Background(), &client.Request{Command: client.CmdWrite, Length: 4096, Data: block}))
	g.eventually("a stall is not reported", func() bool {
		o := g.cli("health", "--stall-after", "10ms")
		return o.code == 7 && strings.Contains(o.stdout, "degraded") && strings.Contains(o.stderr, "slow")
	})
	if o := g.cli("health", "--stall-after", "1h"); o.code != 0 || !strings.Contains(o.stdout, "healthy") {
		t.Errorf("with a timeout of an hour: exit code %d: %s%s", o.code, o.stdout, o.stderr)
	}
}

func TestHealthDuringTheDrainIsDegraded(t *testing.T) {
	t.Parallel()
	g := throttledGateway(t)
	g.signal(syscall.SIGTERM)
	g.awaitLog("stopping")
	g.eventually("a drain is not reported", func() bool { return g.cli("health").code == 7 })
}

func TestKilledGatewayStartsAgainOnTheSameSockets(t *testing.T) {
	t.Parallel()
	dataDir, dir := t.TempDir(), socketDir(t)
	control := "unix:" + filepath.Join(dir, "control.sock")
	nbd := "unix:" + filepath.Join(dir, "nbd.sock")
	g := serveAt(t, control, nil, "--data-dir", dataDir, "--nbd-listen", nbd)
	g.must("volume", "create", "pg", "--size", "1M")
	conn := g.open("pg")
	must(t, conn.Write(context.Background(), make([]byte, 4096), 0, 0))
	g.signal(syscall.SIGKILL)
	g.wait()
	if o := g.cli("status"); o.code != exitNoServer {
		t.Errorf("status of a dead gateway: exit code %d, want %d", o.code, exitNoServer)
	}
	g = serveAt(t, control, nil, "--data-dir", dataDir, "--nbd-listen", nbd)
	g.open("pg") // its old lease is gone
	g.must("volume", "info", "pg")
}

func TestHTTPShowsMetricsAndReadiness(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory", "--nbd-listen", "tcp:127.0.0.1:0", "--http-listen", "127.0.0.1:0")
	g.must("volume", "create", "pg", "--size", "1M")
	conn := g.open("pg")
	must(t, conn.Read(context.Background(), make([]byte, 4096), 0, 0))
	for _, c := range []struct{ path, says string }{
		{"/healthz", "ok"},
		{"/readyz", "ready"},
		{"/metrics", "curve_volume_connections{volume=\"pg\"} 1"},
		{"/metrics", "go_goroutines"},
	} {
		t.Run(c.path, func(t *testing.T) {
			answer, err := http.Get("http://" + g.address("http") + c.path)
			must(t, err)
			defer answer.Body.Close()
			body, err := io.ReadAll(answer.Body)
			if err != nil || answer.StatusCode != http.StatusOK || !strings.Contains(string(body), c.says) {
				t.Errorf("status %s, %v; want 200 and %q", answer.Status, err, c.says)
			}
		})
	}
}

func TestReadOnlyGatewayRefusesWrites(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--chunkservers", "1")
	c.serve().must("volume", "create", "pg", "--size", "1M")
	g := c.serve("--read-only")
	wantSaid(t, g.cli("volume", "rm", "pg", "--purge"), exitFailure, "read-only")
	if err := g.open("pg").Write(context.Background(), make([]byte, 4096), 0, 0); err == nil {
		t.Error("a write succeeded")
	}
}

func TestFlagsBeatEnvironmentBeatsFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "curve-nbd.yaml")
	fromFile, fromEnv, fromFlag := filepath.Join(dir, "file"), filepath.Join(dir, "env"), filepath.Join(dir, "flag")
	text := fmt.Sprintf("data_dir: %s\nnbd_listen: [\"tcp:127.0.0.1:0\"]\nlog_format: json\n", fromFile)
	must(t, os.WriteFile(file, []byte(text), 0o600))
	for _, c := range []struct {
		name      string
		variables []string
		args      []string
		want      string
	}{
		{"file", []string{"CURVE_CONFIG=" + file}, nil, fromFile},
		{"environment over file", []string{"CURVE_DATA_DIR=" + fromEnv}, []string{"--config", file}, fromEnv},
		{"flag over both", []string{"CURVE_CONFIG=" + file, "CURVE_DATA_DIR=" + fromEnv}, []string{"--data-dir", fromFlag}, fromFlag},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := serve(t, c.variables, c.args...)
			status := mustJSON[struct {
				DataDir string `json:"data_dir"`
			}](g, "status")
			if status.DataDir != c.want {
				t.Errorf("serves %s, want %s", status.DataDir, c.want)
			}
			g.stop()
			if !strings.Contains(g.said(), `"msg":"stopping"`) {
				t.Errorf("log_format of the file was lost:\n%s", g.said())
			}
		})
	}
	o := cli(t, []string{"CURVE_OUTPUT=yaml"}, "version")
	if o.code != 0 || !strings.Contains(o.stdout, "version: ") {
		t.Errorf("CURVE_OUTPUT=yaml: %+v", o)
	}
	if o := cli(t, []string{"CURVE_OUTPUT=yaml"}, "version", "-o", "json"); !strings.HasPrefix(o.stdout, "{") {
		t.Errorf("-o json over CURVE_OUTPUT=yaml: %+v", o)
	}
}

func TestBenchMeasuresEveryRow(t *testing.T) {
	t.Parallel()
	type row struct {
		Backend string  `json:"backend"`
		IOPS    float64 `json:"iops"`
		P50     int64   `json:"latency_p50_ns"`
		Max     int64   `json:"latency_max_ns"`
		CPU     float64 `json:"cpu_ns_per_io"`
	}
	g := &gateway{t: t}
	rows := mustJSON[[]row](g, "bench", "--time", "20ms", "--size", "8M", "--block-size", "4k,64k", "--depth", "1,8", "--dir", t.TempDir())
	if len(rows) != 3*2*2*2 {
		t.Errorf("%d rows, want 24", len(rows))
	}
	for _, r := range rows {
		if r.IOPS <= 0 || r.P50 <= 0 || r.Max < r.P50 || r.CPU <= 0 {
			t.Errorf("row %+v", r)
		}
	}
}
