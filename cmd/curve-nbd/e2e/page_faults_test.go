//go:build !quick

package e2e

import (
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/faults"
	"github.com/opencurve/curve-nbd/testkit/s3test"
)

// linesOfIOPS is JavaScript for the widths, in pixels, of the unbroken lines in the first chart. Only lines have a color.
const linesOfIOPS = `(() => {
	const canvas = document.querySelector("#charts canvas"), context = new OffscreenCanvas(canvas.width, canvas.height).getContext("2d");
	context.drawImage(canvas, 0, 0);
	const { data, width, height } = context.getImageData(0, 0, canvas.width, canvas.height);
	const colored = (i) => data[i + 3] > 100 && Math.abs(data[i] - data[i + 2]) > 100;
	const drawn = (x) => Array.from({ length: height }, (_, y) => colored(4 * (y * width + x))).includes(true);
	return Array.from({ length: width }, (_, x) => (drawn(x) ? "x" : " ")).join("").match(/x+/g)?.map((run) => run.length) ?? [];
})()`

func TestPageDrawsNothingThroughACrash(t *testing.T) {
	address, err := faults.FreeAddress()
	must(t, err)
	flags := []string{"--data-dir", t.TempDir(), "--http-listen", address}
	g := serve(t, nil, flags...)
	g.must("volume", "create", "pg", "--size", "1G")
	g.stop()
	g = serveAt(t, g.control, nil, flags...)
	g.startRandomIO("pg", "--rate_iops=300,100")
	b := openPage(g)
	b.untilTrue("the chart has a line", linesOfIOPS+"[0] > 50")
	b.lacks("#below", "gateway crashed")

	b.requestsMayFail.Store(true)
	g.signal(syscall.SIGKILL)
	g.wait()
	b.shows("h1", "does not answer")
	g = serveAt(t, g.control, nil, flags...)
	g.startRandomIO("pg", "--rate_iops=300,100")
	b.untilTrue("the line has a gap", linesOfIOPS+"[1] > 20")
	b.shows("#below", "gateway crashed")
	b.picture("01-crash")
	if n := strings.Count(g.must("events"), "gateway crashed"); n != 1 {
		t.Errorf("one stop and one crash have made %d events", n)
	}
}

func TestPageShowsTheErrorsAndTheProgressOfMirrors(t *testing.T) {
	a, far := servePage(t), newMirrorSite(t, "--data-dir", t.TempDir())
	for name, mib := range map[string]int{"db": 3, "rival": 1, "large": 64} {
		a.must("volume", "create", name, "--size", "64M")
		a.fill(name, mib)
		far.must("volume", "allow", name, "--client", "other-site", "--create")
	}
	a.mustAll("volume mirror set db --every 1h --to "+far.uri("db"), "volume mirror set rival --every 1h --to "+far.uri("rival"))
	b := openPage(a)
	b.visit("volume?volume=db", "to nbds://"+far.listens)
	b.run("volume mirror sync")
	b.shows(".mirror .badge.healthy", "ok")
	b.shows(".mirror", "The secondary has all writes from before")

	a.mustAll("volume mirror sync rival", "volume mirror set large --bps 512K --to "+far.uri("large"))
	far.mustAll("volume mirror promote rival --force")
	wantExit(t, a.cli("volume", "mirror", "sync", "rival"), exitBusy, "both sites are primaries")
	b.visit("volume?volume=rival", "both sites are primaries")
	b.shows(".mirror .badge.degraded", a.mirror("rival").State)
	b.visit("volume?volume=large", "A round is under way")
	b.shows(".mirror", "MiB so far")
	b.shows(".mirror .badge.planned", "copying")
	b.visit("protection", "Mirrors 1 to 3 of 3")
	b.shows(".mirror", "rival")
	b.picture("02-mirrors")
	const looks = `import("./page/views/mirrors.js").then(({ mirrorBadge }) => ["behind", "failing", "of a later release"].map((state) => mirrorBadge({ state }).className).join())`
	if got := b.resolve(looks); got != "badge degraded,badge degraded,badge degraded" {
		t.Errorf("further states look like %q", got)
	}

	far.stop()
	if o := a.cli("volume", "mirror", "sync", "db"); o.code == 0 {
		t.Fatal("a round has reached a site that is stopped")
	}
	b.visit("volume?volume=db", "db")
	b.until("the page has the error of `volume mirror list`", func() bool {
		cause := strings.ReplaceAll(a.mirror("db").Error, "`", "")
		return cause != "" && b.text(".mirror:has(.badge.degraded) .bad") == cause
	})
	b.picture("02-mirror-of-a-volume")
	b.visit("volumes?search=db", far.listens)
	b.picture("02-mirror-in-the-list")
	b.visit("overview", "Mirrors that need attention")
	b.picture("02-mirror-in-the-overview")
}

func TestPageListsNoKilledMDSAsServing(t *testing.T) {
	c := clusterUp(t, "--mds", "3")
	b := openPage(c.serve("--http-listen", "127.0.0.1:0"))
	b.visit("machines", "serving")
	b.await("#above", "two followers", func(text string) bool { return strings.Count(text, "follower") == 2 })
	c.kill("mds1")
	b.showsCell("mds1", "State", "down")
	b.shows("#above", "serving")
	c.kill("mds2")
	c.kill("mds3")
	b.showsCell("mds1", "State", "unknown")
	b.shows("#above .old", "cs1")
	b.lacks("#above", "serving")
	b.lacks("#above .old", "online")
	b.picture("04-killed-mds")
	c.must("cluster", "up")
	b.shows("#above", "serving")
}

func TestPageKeepsFiguresWithTheirAddressWhileTheGatewayIsDown(t *testing.T) {
	g := servePage(t)
	g.mustAll("volume create first 11M", "volume create second 22M")
	b := openPage(g)
	b.requestsMayFail.Store(true)
	b.visit("volume?volume=first", "11 MiB")
	b.visit("volume?volume=second", "22 MiB")
	g.standStill()
	b.shows("#notice", "The figures are from")
	b.shows("#notice", "The gateway has not answered for 5 s")
	b.shows(".old", "22 MiB")
	b.picture("08-old-figures")

	b.evaluate("history.back(), ''")
	b.await("main", "no figure of the second volume", func(text string) bool { return !strings.Contains(text, "22 MiB") })
	g.signal(syscall.SIGCONT)
	b.shows("main", "11 MiB")
	b.lacks("main", "22 MiB")

	b.visit("volumes?search=first", "1 to 1 of 1")
	b.visit("volumes?search=second", "22 MiB")
	g.signal(syscall.SIGKILL)
	b.shows("#notice", "The gateway cannot be reached. The figures are from")
	b.evaluate("history.back(), ''")
	b.shows("#notice", "The gateway cannot be reached. The page keeps trying.")
	b.lacks("main", "22 MiB")
	b.picture("08-back")
}

func TestPageGoesOnWhileABackupTargetIsSilent(t *testing.T) {
	u := &s3User{servePage(t), s3test.Start(t)}
	u.do("volume create v 1M")
	u.do("backup target add cloud " + bucketURL + keyFlag(t, backupKey))
	u.do("backup target add nas " + t.TempDir())
	u.do("backup create v --to cloud")
	u.do("backup create v --to nas")
	answer := make(chan struct{})
	u.s3.SetFault(func(_ http.ResponseWriter, r *http.Request) bool {
		select {
		case <-answer:
		case <-r.Context().Done():
		}
		return false
	})
	b := openPage(u.gateway)
	b.visit("volume?volume=v", "cloud: it has not answered yet")
	b.shows("#below", "nas: 1 backup as of")
	u.open("v")
	b.showsCell("v", "Kind", "nbd")
	b.picture("10-silent-target")
	close(answer)
	b.shows("#below", "cloud: 1 backup as of")

	const ask = `Promise.all(["backup-targets", "backups?volume=v", "schedules", "tasks", "events"].map(async (view) => (await fetch("api/v1/" + view)).text())).then(String)`
	said := b.resolve(ask)
	for _, secret := range []string{s3test.AccessKey, s3test.SecretKey, backupKey} {
		if strings.Contains(said, secret) {
			t.Errorf("the API shows a secret: %s", said)
		}
	}
}
