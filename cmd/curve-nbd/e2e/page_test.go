//go:build !quick

package e2e

import (
	"context"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/poll"
)

// browser has the page of a gateway open in Chromium. Any message in its console fails the test.
type browser struct {
	t   *testing.T
	ctx context.Context
}

func openPage(g *gateway) browser {
	t := g.t
	runTool(t, "chromium", "--version")
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox, chromedp.Flag("no-proxy-server", true), chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"))
	process, end := chromedp.NewExecAllocator(t.Context(), options...)
	ctx, closeTab := chromedp.NewContext(process)
	messages, done := chromedp.Console(ctx), make(chan struct{})
	go func() {
		defer close(done)
		for m, err := range messages {
			if err != nil {
				return
			}
			t.Errorf("in the console: %v (%s)", m, m.URL)
		}
	}()
	t.Cleanup(func() { closeTab(); end(); <-done })
	must(t, chromedp.Do(ctx, chromedp.Navigate("http://"+g.address("http"))))
	return browser{t, ctx}
}

func (b browser) evaluate(format string, args ...any) string {
	b.t.Helper()
	text, err := chromedp.Run(b.ctx, chromedp.Evaluate[string](fmt.Sprintf(format, args...)))
	must(b.t, err)
	return text
}

// await waits until the text of an element is right, and logs how long that took.
func (b browser) await(selector, what string, right func(text string) bool) {
	b.t.Helper()
	what = fmt.Sprintf("%s shows %q", selector, what)
	took := poll.Wait{Limit: time.Minute, Every: 100 * time.Millisecond}.Until(b.t, what, func() bool {
		return right(b.evaluate("document.querySelector(%q)?.innerText ?? ''", selector))
	}, func() string { return b.evaluate("document.body.innerText") })
	b.t.Logf("%s after %.1f s", what, took.Seconds())
}

func (b browser) shows(selector, part string) {
	b.t.Helper()
	b.await(selector, part, func(text string) bool { return strings.Contains(text, part) })
}

func (b browser) visit(view, part string) {
	b.t.Helper()
	b.evaluate("location.hash = %q", view)
	b.shows(fmt.Sprintf("[data-view=%s] main", strings.Split(view, "?")[0]), part)
}

// tour visits every view on a wide and on a narrow screen. With CURVE_SCREENSHOTS, it saves pictures in that directory.
func (b browser) tour(state string) {
	for _, stop := range [][2]string{{"volumes", "pg-data"}, {"volume?volume=pg-data", "pg-data@monday"}, {"machines", "cs3"}, {"tasks", "done"}, {"events", "volume create"}, {"overview", "% used"}} {
		b.visit(stop[0], stop[1])
		for _, width := range []int64{390, 1280} {
			must(b.t, chromedp.Do(b.ctx, chromedp.EmulateViewport(width, 600)))
			scheme := &emulation.MediaFeature{Name: "prefers-color-scheme", Value: map[int64]string{390: "dark", 1280: "light"}[width]}
			_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{scheme}})
			must(b.t, err)
			if over := b.evaluate("String(document.documentElement.scrollWidth > %d)", width); over != "false" {
				b.t.Errorf("%s is wider than %d pixels", stop[0], width)
			}
			if dir := os.Getenv("CURVE_SCREENSHOTS"); dir != "" {
				time.Sleep(1100 * time.Millisecond) // the charts follow the width and the colors
				picture, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
				must(b.t, err)
				must(b.t, os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s-%d-%s.png", state, width, strings.Split(stop[0], "?")[0])), picture, 0o644))
			}
		}
	}
}

func (g *gateway) startRandomIO(volume string, args ...string) {
	runTool(g.t, "fio", "--version")
	uri := fmt.Sprintf("--uri=nbd+unix:///%s?socket=%s", volume, strings.TrimPrefix(g.address("nbd"), "unix:"))
	fio := exec.CommandContext(g.t.Context(), "fio", append([]string{"--name=page", "--thread", "--ioengine=nbd", uri, "--rw=randrw", "--size=128m", "--iodepth=8", "--time_based", "--runtime=600"}, args...)...)
	must(g.t, fio.Start())
	g.t.Cleanup(func() { _ = fio.Wait() })
}

func TestPageShowsTheWholeClusterThroughFaults(t *testing.T) {
	c := clusterUp(t)
	busy, g := c.serve(), c.serve("--http-listen", "127.0.0.1:0")
	g.must("volume", "create", "pg-data", "--size", "2G")
	g.must("volume", "create", "ci-cache", "--size", "1G", "--iops", "100")
	g.must("volume", "snapshot", "create", "pg-data@monday")
	g.must("backup", "create", "pg-data", "--to", t.TempDir())
	for i := range 98 {
		g.must("volume", "create", fmt.Sprint("vm-", i), "--size", "16M")
	}
	busy.startRandomIO("pg-data", "--rate_iops=300,100", "--rwmixread=75")
	b := openPage(g)
	b.shows("h1", "Healthy, with 100 volumes on 3 chunkservers.")
	b.await("#iops", "400 within 10 %", func(text string) bool {
		iops, _ := strconv.ParseFloat(text, 64)
		return math.Abs(iops-400) <= 40
	})
	busy.startRandomIO("ci-cache")
	b.shows("#below tbody tr", "ci-cachethrottled")
	b.tour("healthy")
	b.visit("volumes?sort=-backup", "Last backup")
	b.await("tbody tr", "a backup of pg-data", func(row string) bool { return strings.HasPrefix(row, "pg-data") && strings.Contains(row, ":") })

	victim := c.awaitHealthy().mostLeading()
	c.kill(victim)
	b.visit("overview", "chunkserver "+victim)
	b.shows("#above", victim+" is down")
	b.shows("#below", "failover")
	b.tour("degraded")
	second := map[bool]string{true: "cs2", false: "cs1"}[victim == "cs1"]
	c.kill(second)
	b.shows("h1", "Outage: no quorum")
	b.shows("#below", "pg-datastalled")
	b.shows("#below", "quorum lost")
	c.must("cluster", "start", second)
	c.must("cluster", "start", victim)
	b.shows("h1", "Healthy")

	c.kill("mds1")
	b.shows("h1", "the MDS is away")
	b.shows("#notice", " s old")
	b.tour("away")
	c.must("cluster", "start", "mds1")
	b.shows("h1", "Healthy")

	g.eventually("the MDS knows both gateways", func() bool { return strings.Count(c.must("gateway", "list"), "online") == 2 })
	must(t, busy.cmd.Process.Kill())
	busy.wait()
	b.shows("h1", "the gateway on")
	b.shows("#below", "gateway down")
}

func TestPageFindsOneOfManyVolumes(t *testing.T) {
	g := serve(t, nil, "--data-dir", t.TempDir(), "--http-listen", "127.0.0.1:0")
	gw, err := control.Dial(t.Context(), g.control)
	must(t, err)
	defer gw.Close()
	for i := range 10_000 {
		_, err := gw.CreateVolume(t.Context(), backend.VolumeSpec{Name: fmt.Sprintf("vm-%04d", i), Size: 1 << 30})
		must(t, err)
	}
	const markup = "<img src=x onerror=console.log(1)>"
	g.must("target", "create", vm1, "--alias", markup)
	b := openPage(g)
	b.visit("volumes", "1 to 50 of 10,000")
	must(t, chromedp.Do(b.ctx, chromedp.SendKeys(".pager a", "\r")))
	b.shows("tbody tr", "vm-0050")
	must(t, chromedp.Do(b.ctx, chromedp.SendKeys("#search", "M-7341")))
	b.shows("main", "1 to 1 of 1")
	b.shows("tbody tr", "vm-7341")
	b.visit("events", markup)
	b.visit("machines", "on this machine")
}

func TestPageShowsAGatewayOfCurveBS(t *testing.T) {
	g := newCurveUser(t).serve("--http-listen", "127.0.0.1:0", "--nbd-listen", "unix:"+filepath.Join(t.TempDir(), "nbd"))
	g.must("volume", "create", "pg-data", "--size", "10G")
	g.startRandomIO("pg-data", "--rate_iops=50")
	b := openPage(g)
	b.shows("h1", "Healthy, with 1 volume.")
	b.shows("#below tbody tr", "pg-data")
	b.visit("volume?volume=pg-data", "pg-data")
	b.visit("machines", "CurveBS")
	b.visit("events", "volume create")
}
