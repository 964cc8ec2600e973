package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestReferenceOfMetricsIsCurrent ties metrics.md to the program.
func TestAlertsAndDashboardNameWhatExists(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	rules, dashboard := read("../../scripts/monitoring/alerts.yml"), read("../../scripts/monitoring/dashboard.json")
	metrics, manual := read(referencePath(t, "metrics.md")), read(referencePath(t, "alerts.md"))
	for _, name := range regexp.MustCompile(`curve_\w+`).FindAllString(rules+dashboard, -1) {
		if !regexp.MustCompile("\\| `" + strings.TrimSuffix(name, "_bucket") + "(\\{.*\\})?` \\|").MatchString(metrics) {
			t.Errorf("there is no metric %s", name)
		}
	}
	for _, rule := range strings.Split(rules, "- alert: ")[1:] {
		name, _, _ := strings.Cut(rule, "\n")
		linked := strings.Contains(rule, "alerts.md#"+strings.ToLower(name)+"\n") || strings.Contains(rule, "problems.md#{{ $labels.kind }}'\n")
		if !linked || !strings.Contains(manual, "## "+name+"\n") {
			t.Errorf("%s does not link to a section of its own", name)
		}
	}
}
