//go:build !quick

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestTopNamesTheThrottledVolume, tier.Faults)

func TestTopNamesTheThrottledVolume(t *testing.T) {
	need.Tools(t, "tmux")
	c := clusterUp(t, "--chunkservers", "1")
	g := c.serve()
	if o := g.cli("top"); o.code != exitUsage || !strings.Contains(o.stderr, "iostat") {
		t.Errorf("without a terminal: %+v", o)
	}
	for i := range 100 {
		g.must("volume", "create", "vm"+itoa(i), "--size", "1M", "--iops", "20", "--iops-burst", "1")
		g.open("vm" + itoa(i))
	}
	socket := filepath.Join(socketDir(t), "tmux")
	tmux := func(args ...string) outcome {
		cmd := exec.Command("tmux", append([]string{"-u", "-f", os.DevNull, "-S", socket}, args...)...)
		cmd.Env = cleanEnv()
		return finish(t, cmd)
	}
	tmux("new-session", "-d", "-x", "80", "-y", "12", program, "top", "--control", g.control)
	defer tmux("kill-server")
	shows := func(pattern string, keys ...string) {
		t.Helper()
		tmux(append([]string{"send-keys"}, keys...)...)
		var screen string
		defer func() { t.Log("\n" + screen) }()
		g.eventually("top does not show "+pattern, func() bool {
			screen = tmux("capture-pane", "-p").stdout
			return regexp.MustCompile(pattern).MatchString(screen)
		})
	}
	shows(`QUEUE\*.*\nvm0 `)
	conn, began := g.open("vm73"), time.Now()
	var load sync.WaitGroup
	t.Cleanup(load.Wait)
	load.Go(func() {
		for conn.Read(t.Context(), make([]byte, 4096), 0, 0) == nil {
		}
	})
	shows(`QUEUE\*.*\nvm73 .*throttled`)
	took := time.Since(began)
	t.Logf("top named the volume after %v", took)
	if limit := inForm(10*time.Second, 3*time.Second); took > limit {
		t.Errorf("want at most %v", limit)
	}
	shows(`VOLUME\*.*\nvm98 `, "Left", "r", "Down")
	shows(`GATEWAY.*\n\S`, "Tab")
	shows(`cs1 +online`, "Tab")
	g.stop()
	shows("Trying again")
	g = serveAt(t, g.control, nil, "--memory", "--nbd-listen", "tcp:127.0.0.1:0")
	shows("0 of 0 volumes", "Tab")
	tmux("send-keys", "q")
	g.eventually("top does not quit", func() bool { return tmux("has-session").code != 0 })
}
