//go:build !quick

package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/opencurve/curve-nbd/testkit/poll"
)

// proxiedHost is the only name that the browser resolves. It leads to loopback.
const proxiedHost = "storage.example.org"

// browser has the page of a gateway open in Chromium. Any message in its console fails the test, except that of a failed
// request once requestsMayFail is set.
type browser struct {
	t               *testing.T
	ctx             context.Context
	requestsMayFail *atomic.Bool
}

func openPage(g *gateway) browser { return openURL(g.t, "http://"+g.address("http")) }

func openURL(t *testing.T, url string) browser {
	runTool(t, "chromium", "--version")
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox, chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("host-resolver-rules", "MAP "+proxiedHost+" 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"))
	process, end := chromedp.NewExecAllocator(t.Context(), options...)
	ctx, closeTab := chromedp.NewContext(process)
	b := browser{t, ctx, new(atomic.Bool)}
	messages, done := chromedp.Console(ctx), make(chan struct{})
	go func() {
		defer close(done)
		for m, err := range messages {
			if err != nil {
				return
			}
			if m.Source != "network" || !b.requestsMayFail.Load() {
				t.Errorf("in the console: %v (%s)", m, m.URL)
			}
		}
	}()
	t.Cleanup(func() { closeTab(); end(); <-done })
	b.resize(1280, "light")
	b.do(chromedp.Navigate(url))
	return b
}

func (b browser) do(action chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	must(b.t, chromedp.Do(b.ctx, action))
}

func (b browser) evaluate(format string, args ...any) string {
	b.t.Helper()
	text, err := chromedp.Run(b.ctx, chromedp.Evaluate[string](fmt.Sprintf(format, args...)))
	must(b.t, err)
	return text
}

// resolve returns the value of a promise.
func (b browser) resolve(promise string) string {
	b.t.Helper()
	text, err := chromedp.Run(b.ctx, chromedp.Evaluate[string](promise, chromedp.EvalAwaitPromise))
	must(b.t, err)
	return text
}

// text returns that of the first element that a selector finds, or "".
func (b browser) text(selector string) string {
	b.t.Helper()
	return b.evaluate("document.querySelector(%q)?.innerText ?? ''", selector)
}

// until waits for a condition, and logs how long that took.
func (b browser) until(what string, holds func() bool) {
	b.t.Helper()
	took := poll.Wait{Limit: time.Minute, Every: 100 * time.Millisecond}.Until(b.t, what, holds, func() string { return b.text("body") })
	b.t.Logf("%s after %.1f s", what, took.Seconds())
}

// untilTrue waits for an expression of JavaScript.
func (b browser) untilTrue(what, expression string) {
	b.t.Helper()
	b.until(what, func() bool { return b.evaluate("String(Boolean(%s))", expression) == "true" })
}

// await waits until the text of an element is right.
func (b browser) await(selector, what string, right func(text string) bool) {
	b.t.Helper()
	b.until(fmt.Sprintf("%s shows %q", selector, what), func() bool { return right(b.text(selector)) })
}

func (b browser) shows(selector, part string) {
	b.t.Helper()
	b.await(selector, part, func(text string) bool { return strings.Contains(text, part) })
}

// lacks checks the page as it is now.
func (b browser) lacks(selector, part string) {
	b.t.Helper()
	if text := b.text(selector); strings.Contains(text, part) {
		b.t.Errorf("%s shows %q:\n%s", selector, part, text)
	}
}

// showsCell waits until the row that begins with a text has a value in a column.
func (b browser) showsCell(row, column, want string) {
	b.t.Helper()
	const find = `[...document.querySelectorAll("td[data-title='%s']")].find((td) => td.parentNode.innerText.startsWith(%q))?.innerText ?? ''`
	b.until(fmt.Sprintf("%s of %s is %q", column, row, want), func() bool { return b.evaluate(find, column, row) == want })
}

func (b browser) visit(view, part string) {
	b.t.Helper()
	b.evaluate("location.hash = %q", view)
	b.shows(fmt.Sprintf("[data-view=%s] main", strings.Split(view, "?")[0]), part)
}

// run types the command of the page that contains a text into a shell, after the line in the page's footer.
func (b browser) run(part string) (stdout string) {
	b.t.Helper()
	var line string
	b.until("a command has "+part, func() bool {
		line = b.evaluate("[...document.querySelectorAll('main .command code')].find((c) => c.textContent.includes(%q))?.textContent ?? ''", part)
		return line != ""
	})
	shell := exec.Command("sh", "-ec", b.text("footer .command code")+"\n"+line)
	shell.Env = append(cleanEnv(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"))
	o := finish(b.t, shell)
	if o.code != 0 {
		b.t.Fatalf("%s: exit code %d: %s", line, o.code, o.stderr)
	}
	return o.stdout
}

func (b browser) resize(width int64, colors string) {
	b.t.Helper()
	b.do(chromedp.EmulateViewport(width, 600))
	scheme := &emulation.MediaFeature{Name: "prefers-color-scheme", Value: colors}
	_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{scheme}})
	must(b.t, err)
}

// picture checks that the page fits on a narrow and on a wide screen. With CURVE_SCREENSHOTS, it saves both in that directory.
func (b browser) picture(name string) {
	b.t.Helper()
	for _, width := range []int64{390, 1280} {
		b.resize(width, map[int64]string{390: "dark", 1280: "light"}[width])
		if over := b.evaluate("String(document.documentElement.scrollWidth > %d)", width); over != "false" {
			b.t.Errorf("%s is wider than %d pixels", name, width)
		}
		if dir := os.Getenv("CURVE_SCREENSHOTS"); dir != "" {
			time.Sleep(1100 * time.Millisecond) // the charts follow the width and the colors
			picture, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
			must(b.t, err)
			must(b.t, os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s-%d.png", name, width)), picture, 0o644))
		}
	}
}
