//go:build !quick

package e2e

import (
	"fmt"
	"math"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
)

// tour takes a picture of every view.
func (b browser) tour(state string) {
	for _, stop := range [][2]string{
		{"volumes", "pg-data"}, {"volume?volume=pg-data", "pg-data@monday"}, {"directories", "all volumes"}, {"tenants", "There are no tenants"}, {"protection", "ci-cache"}, {"backups", "pg-data"},
		{"recycled", "Removed volumes"}, {"machines", "cs3"}, {"tasks", "done"}, {"events", "volume create"}, {"overview", "% used"},
	} {
		b.visit(stop[0], stop[1])
		b.picture(state + "-" + strings.Split(stop[0], "?")[0])
	}
}

// servePage starts a gateway with a data directory and a page.
func servePage(t *testing.T, more ...string) *gateway {
	return serve(t, nil, append([]string{"--data-dir", t.TempDir(), "--http-listen", "127.0.0.1:0"}, more...)...)
}

// createVolumes makes vm-0000 and so on.
func (g *gateway) createVolumes(n int) {
	gw, err := control.Dial(g.t.Context(), g.control)
	must(g.t, err)
	defer gw.Close()
	for i := range n {
		_, err := gw.CreateVolume(g.t.Context(), backend.VolumeSpec{Name: fmt.Sprintf("vm-%04d", i), Size: 1 << 30})
		must(g.t, err)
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
	b.visit("volumes?search=pg-data", "pg-data")
	b.showsCell("pg-data", "IOPS", "unknown") // It is busy at the other gateway.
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
	g := servePage(t)
	g.createVolumes(10_000)
	const markup = "<img src=x onerror=console.log(1)>"
	g.must("target", "create", vm1, "--alias", markup)
	b := openPage(g)
	b.visit("volumes", "1 to 50 of 10,000")
	must(t, chromedp.Do(b.ctx, chromedp.SendKeys(".pager a", "\r")))
	b.shows("tbody tr", "vm-0050")
	must(t, chromedp.Do(b.ctx, chromedp.SendKeys("#search", "M-7341")))
	b.shows("main", "1 to 1 of 1")
	b.shows("tbody tr", "vm-7341")
	b.visit("directories", "10,000")
	b.visit("protection", "Unprotected volumes 1 to 50 of 10,000")
	b.visit("volume?volume=vm-9999", "It is unprotected")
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
	b.shows("#below", "writing")
	const odd = `it's <b>$HOME "x"`
	g.must("volume", "create", odd, "--size", "10G")
	g.must("backup", "target", "add", "nas", t.TempDir())
	b.visit("protection", odd)
	b.run("$HOME")
	b.shows("main", "Schedules 1 to 1 of 1")
	b.visit("machines", "CurveBS")
	b.visit("events", "volume create")
}
