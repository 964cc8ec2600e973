//go:build !quick

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/events"
)

// onCall is an operator who looks at one gateway's `health`, at its page, and at Prometheus.
type onCall struct {
	*gateway
	page       browser
	prometheus scraper
}

func needAllViews(t *testing.T) {
	needPrometheus(t)
	runTool(t, "chromium", "--version")
}

// discoverWithPrometheus starts a Prometheus that knows only one gateway's /targets. The shipped rules fire without their
// delays. It runs behind the words of prefix, if there are any.
func discoverWithPrometheus(t *testing.T, gateway, listen string, prefix ...string) {
	dir := t.TempDir()
	rules, err := os.ReadFile(monitoringDir + "alerts.yml")
	must(t, err)
	must(t, os.WriteFile(dir+"/alerts.yml", regexp.MustCompile(`(?m)^ +for: .*$`).ReplaceAll(rules, nil), 0o600))
	must(t, os.WriteFile(dir+"/config.yml", fmt.Appendf(nil, `
global: {scrape_interval: 2s, evaluation_interval: 2s}
rule_files: [alerts.yml]
scrape_configs: [{job_name: curve, http_sd_configs: [{url: "http://%s/targets", refresh_interval: 2s}]}]`, gateway), 0o600))
	words := append(prefix, "prometheus", "--config.file", dir+"/config.yml", "--storage.tsdb.path", dir+"/data", "--web.listen-address", listen)
	cmd := exec.CommandContext(t.Context(), words[0], words[1:]...)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
}

// watchTrialCluster starts a cluster of one MDS and three chunkservers, and a gateway.
func watchTrialCluster(t *testing.T) (*cluster, onCall) {
	needAllViews(t)
	c := clusterUp(t, "--metrics", "--copysets", "3")
	g, p := c.serve("--http-listen", "127.0.0.1:0"), scraper{t, freeAddress(t)}
	discoverWithPrometheus(t, g.address("http"), p.address)
	o := onCall{g, openPage(g), p}
	o.awaitTargets(5)
	o.awaitGreen()
	return c, o
}

// until waits for a check to have no complaint.
func (o onCall) until(check func() (complaint string)) {
	o.t.Helper()
	for end := time.Now().Add(testTimeout); ; time.Sleep(500 * time.Millisecond) {
		if complaint := check(); complaint == "" {
			return
		} else if time.Now().After(end) {
			o.t.Fatalf("%s\n%s%s", complaint, o.cli("health").stdout, o.cli("events").stdout)
		}
	}
}

func complainUnless(fine bool, format string, args ...any) string {
	if fine {
		return ""
	}
	return fmt.Sprintf(format, args...)
}

// series returns some labels of each result of a query, sorted and without repetitions. An error is a result too.
func (p scraper) series(expr string, labels ...string) (all []string) {
	found, err := p.query(expr)
	if err != nil {
		return []string{err.Error()}
	}
	for _, text := range found {
		var one struct{ Metric map[string]string }
		must(p.t, json.Unmarshal(text, &one))
		var values []string
		for _, label := range labels {
			values = append(values, one.Metric[label])
		}
		all = append(all, strings.TrimSpace(strings.Join(values, " ")))
	}
	return asSet(all)
}

func asSet(all []string) []string { return slices.Compact(slices.Sorted(slices.Values(all))) }

// awaitTargets waits until Prometheus knows n servers, and reaches them all.
func (o onCall) awaitTargets(n int) {
	o.t.Helper()
	o.until(func() string {
		up, down := o.prometheus.series("up == 1", "instance"), o.prometheus.series("up == 0", "instance")
		return complainUnless(len(up) == n && len(down) == 0, "Prometheus reaches %q and misses %q, want %d servers", up, down, n)
	})
}

func (o onCall) health() (h api.Health, code int) {
	o.t.Helper()
	out := o.cli("health", "--cluster", "-o", "json")
	if err := json.Unmarshal([]byte(out.stdout), &h); err != nil {
		o.t.Fatalf("health: exit code %d: %s%s", out.code, out.stdout, out.stderr)
	}
	return h, out.code
}

func nameOf(p problem.Problem) string { return string(p.Kind) + " " + p.Subject.Name }

// disagreement says how the page, the metrics or the alerts differ from the answer of `health`, "" if they do not.
func (o onCall) disagreement(h api.Health) string {
	var names, located, alerts []string
	for _, p := range h.Problems {
		names, located = append(names, nameOf(p)), append(located, strings.TrimSpace(nameOf(p)+" "+p.Subject.Machine+" "+p.Subject.Disk))
		if alert := map[problem.Severity]string{problem.Outage: "CurveOutage", problem.Degraded: "CurveDegraded"}[p.Severity]; alert != "" && p.MutedUntil == "" {
			alerts = append(alerts, alert+" "+nameOf(p))
		}
	}
	onPage := o.page.evaluate(`[...document.querySelectorAll(".problem[data-kind][data-subject]")].map((e) => e.dataset.kind + " " + e.dataset.subject).join("\n")`)
	for _, view := range []struct {
		name      string
		got, want []string
	}{
		{"the page", strings.FieldsFunc(onPage, func(r rune) bool { return r == '\n' }), names},
		{"curve_problem", o.prometheus.series("curve_problem", "kind", "subject", "machine", "disk"), located},
		{"ALERTS", o.prometheus.series(`ALERTS{alertname=~"CurveOutage|CurveDegraded"}`, "alertname", "kind", "subject"), alerts},
	} {
		if !slices.Equal(asSet(view.got), asSet(view.want)) {
			return fmt.Sprintf("%s has %q, and health has %q", view.name, view.got, view.want)
		}
	}
	return ""
}

// notGreen says which view shows any trouble, "" if none does.
func (o onCall) notGreen() string {
	if h, code := o.health(); code != 0 || len(h.Problems) > 0 {
		return fmt.Sprintf("health: exit code %d: %q", code, h.Reasons)
	}
	if state := o.page.evaluate(`document.querySelector("h1").className`); state != "healthy" {
		return "the page says " + o.page.evaluate(`document.querySelector("h1").innerText`)
	}
	alerts := o.prometheus.series("ALERTS or curve_problem", "alertname", "kind", "subject", "instance")
	return complainUnless(len(alerts) == 0, "Prometheus has %q", alerts)
}

func (o onCall) awaitGreen() { o.t.Helper(); o.until(o.notGreen) }

// incident is a problem that all views have shown.
type incident struct {
	problem.Problem
	// after is the last event before its fault.
	after uint64
}

func (o onCall) events() []events.Event {
	return mustJSON[[]events.Event](o.gateway, "events", "--limit", "1000")
}

// provoke causes a fault, and waits until all views have the same problems, of which one has this kind and subject.
func (o onCall) provoke(kind problem.Kind, subject string, fault func()) (i incident) {
	o.t.Helper()
	for _, e := range o.events() {
		i.after = max(i.after, e.ID)
	}
	fault()
	began, seen := time.Now(), map[string]bool{}
	o.until(func() string {
		h, code := o.health()
		for _, p := range h.Problems {
			if !seen[nameOf(p)] {
				seen[nameOf(p)] = true
				o.t.Logf("after %.1f s, health shows %s: %s", time.Since(began).Seconds(), nameOf(p), p.What)
			}
		}
		at := slices.IndexFunc(h.Problems, func(p problem.Problem) bool { return p.Kind == kind && p.Subject.Name == subject })
		if at < 0 || code != exitDegraded {
			return fmt.Sprintf("health has the exit code %d, and should show %s %s", code, kind, subject)
		}
		i.Problem = h.Problems[at]
		return o.disagreement(h)
	})
	o.t.Logf("after %.1f s, all views agree on %s (%s): %s", time.Since(began).Seconds(), nameOf(i.Problem), i.Subject.Where(), i.Do)
	if kind == problem.NoMDS { // events cannot be read now, and only a problem that lasts gets one
		o.prometheus.await(`count_over_time(curve_problem{kind="no-mds"}[1m]) > 3`)
	} else {
		o.awaitEvent(i, events.ProblemBegun)
	}
	return i
}

func (o onCall) awaitEvent(i incident, action string) {
	o.t.Helper()
	o.until(func() string {
		return complainUnless(slices.ContainsFunc(o.events(), func(e events.Event) bool {
			return e.ID > i.after && e.Action == action && e.Problem == i.Kind && e.Subject == i.Subject.Name
		}), "there is no event %q for %s", action, nameOf(i.Problem))
	})
}

// awaitCure waits until all views are green, and the events have both ends of each incident.
func (o onCall) awaitCure(all ...incident) {
	o.t.Helper()
	began := time.Now()
	o.awaitGreen()
	o.t.Logf("all is green after %.1f s", time.Since(began).Seconds())
	for _, i := range all {
		o.awaitEvent(i, events.ProblemBegun)
		o.awaitEvent(i, events.ProblemEnded)
	}
}

// commands returns the n commands that the remedy has between backticks. `health` must print that remedy in one piece.
func (o onCall) commands(i incident, n int) (found []string) {
	o.t.Helper()
	for _, m := range regexp.MustCompile("`(.+?)`").FindAllStringSubmatch(i.Do, -1) {
		found = append(found, m[1])
	}
	if printed := o.cli("health").stdout; len(found) != n || !strings.Contains(printed, i.Do) {
		o.t.Fatalf("want a remedy with %d commands, got %q; health prints:\n%s", n, i.Do, printed)
	}
	return found
}
