//go:build !quick

package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/monitor"
)

// keepBusy has depth clients read and write a volume until stop, each with a pause between its requests.
func (g *gateway) keepBusy(volume string, depth, size int, pause time.Duration) (stop func()) {
	conn := g.open(volume)
	ctx, cancel := context.WithCancel(g.t.Context())
	var clients sync.WaitGroup
	for i := range depth {
		clients.Go(func() {
			request, data := conn.Read, seededRun(0, 1)[:size]
			if i%4 == 0 {
				request = conn.Write
			}
			for ; ctx.Err() == nil; time.Sleep(pause) {
				if err := request(ctx, data, uint64(i*size), 0); err != nil && ctx.Err() == nil {
					g.t.Errorf("%s: %v", volume, err)
					return
				}
			}
		})
	}
	stop = func() { cancel(); conn.Close(); clients.Wait() }
	g.t.Cleanup(stop)
	return stop
}

func viewOf[T any](g *gateway, name string) (view T) {
	g.t.Helper()
	if _, body := g.get("/api/v1/" + name); json.Unmarshal([]byte(body), &view) != nil {
		g.t.Fatalf("%s: %s", name, body)
	}
	return view
}

// It lasts for CURVE_TEST_THROTTLED, such as 10m. It is not parallel: the browsers of other tests can stop two cores for
// a second, and the chunkservers then rightly report that their writes hang.
func TestProblemsAreNoneWithTwentyThrottledVolumes(t *testing.T) {
	lasts, err := time.ParseDuration(cmp.Or(os.Getenv("CURVE_TEST_THROTTLED"), "20s"))
	must(t, err)
	_, o := watchTrialCluster(t)
	const volumes, depth = 20, 32
	for i := range volumes {
		// Requests wait for 3 s or for 16 s, which is longer than any stall takes to be reported.
		name, limit := fmt.Sprint("vm-", i), [][]string{{"--iops", "10", "--iops-burst", "1"}, {"--iops", "2", "--iops-burst", "1"}, {"--bps", "128K", "--bps-burst", "64K"}}[i%3]
		o.must(append([]string{"volume", "create", name, "--size", "16M"}, limit...)...)
		o.keepBusy(name, depth, []int{4096, 4096, 64 << 10}[i%3], 0)
	}
	o.until(func() string {
		all := viewOf[monitor.IOStat](o.gateway, "iostat").Volumes
		all = slices.DeleteFunc(all, func(v monitor.NamedLoad) bool { return !v.Throttled })
		return complainUnless(len(all) == volumes, "%d volumes are throttled", len(all))
	})
	var p99 []float32
	began := time.Now()
	for ; time.Since(began) < lasts; time.Sleep(time.Second) {
		if complaint := o.notGreen(); complaint != "" {
			t.Fatalf("after %v: %s", time.Since(began), complaint)
		}
		p99 = append(p99, viewOf[monitor.Overview](o.gateway, "overview").Total.P99)
	}
	if ever := o.prometheus.series(fmt.Sprintf("last_over_time(ALERTS[%.0fs])", time.Since(began).Seconds()), "alertname", "kind"); len(ever) > 0 {
		t.Errorf("between two looks, these have fired: %q", ever)
	}
	// A busy test machine makes some seconds slow, but the wait for a limit would be in all of them.
	slices.Sort(p99)
	median := p99[len(p99)/2]
	t.Logf("the p99 of %d looks has a median of %.4f s, and a maximum of %.4f s", len(p99), median, p99[len(p99)-1])
	if median == 0 || median > 0.5 {
		t.Fail()
	}
}

// shapeOf returns the style of an element and of its mark, without any colour. With CURVE_SCREENSHOTS, it saves the page
// in that directory, in colour and without.
func (b browser) shapeOf(state, selector string) string {
	b.t.Helper()
	b.await(selector, state, func(text string) bool { return text != "" })
	shape := b.evaluate(`[null, "::before"].map((part) => getComputedStyle(document.querySelector(%q), part))
		.map((s) => [s.borderTopStyle, s.borderTopWidth, s.borderLeftWidth, s.borderRadius, s.clipPath]).join(" ")`, selector)
	if dir := os.Getenv("CURVE_SCREENSHOTS"); dir != "" {
		for _, sight := range []struct {
			suffix string
			kind   emulation.SetEmulatedVisionDeficiencyType
		}{{"-grey", "achromatopsia"}, {"", "none"}} {
			_, err := chromedp.Call(b.ctx, emulation.SetEmulatedVisionDeficiency, emulation.SetEmulatedVisionDeficiencyParams{Type: sight.kind})
			must(b.t, err)
			picture, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
			must(b.t, err)
			must(b.t, os.WriteFile(filepath.Join(dir, "state-"+state+sight.suffix+".png"), picture, 0o644))
		}
	}
	return shape
}

// The picture state-throttled.png, cut to 830 pixels, is the README's.
func TestProblemsUpToNoQuorumLookDifferentWithoutColour(t *testing.T) {
	t.Parallel()
	c, o := watchTrialCluster(t)
	must(t, chromedp.Do(o.page.ctx, chromedp.EmulateViewport(1280, 830)))
	o.must("volume", "create", "pg-data", "--size", "2G")
	o.must("volume", "create", "ci-cache", "--size", "1G", "--iops", "100", "--iops-burst", "1")
	states := map[string]string{}
	look := func(state, selector string) {
		shape := o.page.shapeOf(state, selector)
		if other, same := states[shape]; same {
			t.Errorf("%s and %s differ only in colour: %s", state, other, shape)
		}
		states[shape] = state
	}
	stopDatabase := o.keepBusy("pg-data", 8, 4096, 20*time.Millisecond)
	o.page.shows("#below", "pg-data")
	look("healthy", "h1.healthy")
	stopCache := o.keepBusy("ci-cache", 8, 4096, 0)
	o.until(func() string {
		return complainUnless(os.Getenv("CURVE_SCREENSHOTS") == "" || len(viewOf[[]monitor.Sample](o.gateway, "history")) >= 60, "the charts stay empty")
	})
	look("throttled", "body:has(h1.healthy) .badge.throttled")
	stopCache()
	stopDatabase()

	down := o.provoke(problem.ChunkserverDown, "cs2", func() { c.kill("cs2") })
	look("degraded", "h1.degraded")
	outage := o.provoke(problem.NoQuorum, "1-3", func() { c.kill("cs3") })
	look("outage", "h1.outage")
	stalled := o.provoke(problem.VolumeStalled, "pg-data", func() { o.keepBusy("pg-data", 8, 4096, 20*time.Millisecond) })
	look("stalled", ".badge.stalled")
	c.must("cluster", "start")
	o.awaitCure(down, outage, stalled)
}
