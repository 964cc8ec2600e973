//go:build !quick

package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/testkit/faults"
)

// pointAt moves the pointer to the middle of an element.
func (b browser) pointAt(selector string) {
	b.t.Helper()
	var x, y float64
	_, err := fmt.Sscan(b.evaluate("(({x, y, width, height}) => `${x + width / 2} ${y + height / 2}`)(document.querySelector(%q).getBoundingClientRect())", selector), &x, &y)
	must(b.t, err)
	b.do(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, x, y))
}

// Equal loads change their order by chance. Here each load outdoes the last, so that the order is sure to change.
func TestPageMovesNoRowUnderThePointerOrTheFocus(t *testing.T) {
	g := servePage(t)
	g.mustAll("volume create a 128M", "volume create b 128M --iops 100", "volume create c 128M --iops 100")
	b := openPage(g)
	order := func() string {
		return b.evaluate("[...document.querySelectorAll('tbody a')].map((a) => a.innerText).join('')")
	}
	outdo := func(volume string, depth int) {
		g.startRandomIO(volume, fmt.Sprint("--iodepth=", depth))
		const queue = `[...document.querySelectorAll("[data-title=Queue]")].find((td) => td.parentNode.innerText.startsWith(%q)).innerText > %d`
		b.untilTrue(volume+" has the longest queue", fmt.Sprintf(queue, volume, depth/2))
	}
	b.visit("volumes", "1 to 3 of 3")
	b.pointAt("tbody a")
	outdo("b", 4)
	if got := order(); got != "abc" {
		t.Errorf("under the pointer, the rows have become %s", got)
	}
	b.pointAt("header strong")
	b.until("the rows are sorted again", func() bool { return order() == "bac" })

	b.do(chromedp.Focus("tbody a"))
	outdo("c", 64)
	if got, focused := order(), b.evaluate("document.activeElement.innerText"); got != "bac" || focused != "b" {
		t.Errorf("under the focus, the rows have become %s, and it is on %s", got, focused)
	}
	b.picture("07-held-rows")
	b.evaluate("document.activeElement.blur(), ''")
	b.until("the rows are sorted again", func() bool { return order() == "cba" })
}

func TestPagePagesThroughLongLists(t *testing.T) {
	g := servePage(t)
	g.createVolumes(210)
	b := openPage(g)
	follow := func(name string) {
		const last = "[...document.querySelectorAll('.pager a')].findLast((a) => a.innerText === %q)"
		b.evaluate("(a => (a.scrollIntoView(), a.click(), ''))("+last+")", name)
	}
	b.visit("volumes", "1 to 50 of 210")
	follow("Next page")
	b.shows("main", "51 to 100 of 210")
	if top := b.evaluate("String(document.querySelector('tbody tr').getBoundingClientRect().top >= 0)"); top != "true" {
		t.Error("the next page is not shown from its first row")
	}
	if got := b.evaluate("document.querySelector('.pager').textContent"); got != "Previous pageNext page" {
		t.Errorf("the links are %q", got)
	}
	b.picture("09-pager")

	b.visit("events", "there are older ones")
	b.lacks("main", "vm-0009")
	follow("Older events")
	b.showsCell("", "Subject", "vm-0009")
	b.shows("main", "vm-0000")
	b.picture("09-older-events")
}

func TestPageFindsWhatIsTypedWithASpaceAndNamesTheZone(t *testing.T) {
	g := servePage(t)
	g.mustAll("volume create pg-data 1M", "volume create other 1M")
	b := openPage(g)
	_, err := chromedp.Call(b.ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Asia/Tokyo"})
	must(t, err)
	b.visit("volumes", "1 to 2 of 2")
	b.do(chromedp.SendKeys("#search", "pg-data "))
	b.untilTrue("the space is in the address", "location.hash.endsWith('+')")
	b.visit("events?search=create+pg-data+", "volume create")
	b.showsCell("", "Time", mustJSON[[]events.Event](g, "events", "pg-data ")[0].At.Format(time.DateTime)+" UTC")
	b.visit("volumes?search=pg-data+", "1 to 1 of 1")
	b.picture("09-search-and-zone")
}

func TestPageTellsTheGatewaysOfOneMachineApart(t *testing.T) {
	c := clusterUp(t)
	g, other := c.serve("--http-listen", "127.0.0.1:0"), c.serve()
	b := openPage(g)
	b.visit("machines", strings.TrimPrefix(g.control, "unix:")+" (this one)")
	b.shows("#above", strings.TrimPrefix(other.control, "unix:"))
	b.shows("footer", g.control)
	b.picture("09-two-gateways")
}

// startNginx runs the block of the guide in front of a gateway, for the user alice with the password sesame.
func startNginx(t *testing.T, gateway string) (port string) {
	guide, err := os.ReadFile(filepath.Join(root, "docs/guide/monitoring.md"))
	must(t, err)
	address, err := faults.FreeAddress()
	must(t, err)
	dir := socketDir(t)
	must(t, os.Chmod(dir, 0o755)) // If root starts nginx, its workers are www-data.
	block := regexp.MustCompile("(?s)```nginx\n(.*?)```").FindSubmatch(guide)[1]
	location := strings.NewReplacer("127.0.0.1:9480", gateway, "/etc/nginx/curve.htpasswd", dir+"/passwords").Replace(string(block))
	var temporary string
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		temporary += kind + "_temp_path " + kind + "; "
	}
	const config = "user www-data; daemon off; pid nginx.pid; events {} http { access_log off; %s server { listen %s; server_name %s;\n%s} }"
	must(t, os.WriteFile(dir+"/nginx.conf", fmt.Appendf(nil, config, temporary, address, proxiedHost, location), 0o644))
	must(t, os.WriteFile(dir+"/passwords", []byte("alice:{PLAIN}sesame\n"), 0o644))
	runTool(t, "nginx", "-v")
	nginx := start(t, exec.Command("nginx", "-p", dir, "-c", dir+"/nginx.conf", "-e", "stderr"))
	t.Cleanup(nginx.stop) // A kill would leave its workers behind.
	nginx.eventually("nginx does not listen", func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	})
	_, port, err = net.SplitHostPort(address)
	must(t, err)
	return port
}

func TestPageWorksBehindNginxAsTheGuideSays(t *testing.T) {
	g := servePage(t, "--page-group", "www-data", "--tls-names", proxiedHost)
	g.must("volume", "create", "pg-data", "--size", "1G")
	g.startRandomIO("pg-data", "--rate_iops=50")
	b := openURL(t, "http://alice:sesame@"+proxiedHost+":"+startNginx(t, g.address("http"))+"/curve/")
	b.shows("h1", "Healthy, with 1 volume.")
	b.untilTrue("the chart has a line", linesOfIOPS+".length > 0")
	b.visit("volume?volume=pg-data", "writing")
	b.picture("nginx")

	b.visit("protection", "Unprotected volumes 1 to 1 of 1")
	b.do(chromedp.Click("main .command button"))
	b.shows("#copied", "Copied")
	line := b.text("main .command code")
	b.do(chromedp.Focus("#search"))
	_, err := chromedp.Call(b.ctx, input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: input.DispatchKeyEventTypeKeyDown, Commands: []string{"paste"}})
	must(t, err)
	b.until("the clipboard has "+line, func() bool { return b.evaluate("document.querySelector('#search').value") == line })

	b.requestsMayFail.Store(true)
	g.signal(syscall.SIGKILL)
	b.shows("#notice", "A proxy answers in place of the gateway, with status 502")
	b.picture("nginx-without-gateway")
}
