package version

import (
	"os"
	"regexp"
	"testing"
)

// The go command gives a test no data of git, like a program that is built from an archive of the sources.
func TestAProgramWithoutDataOfGitIsKnownByItsContents(t *testing.T) {
	if !regexp.MustCompile("^" + Number + `\+build\.[0-9a-f]{12}$`).MatchString(Program()) {
		t.Errorf("the version is %q", Program())
	}
}

func TestChartAndChangelogHaveTheNumber(t *testing.T) {
	for _, c := range [][2]string{{"scripts/chart/Chart.yaml", "version: "}, {"scripts/chart/Chart.yaml", "appVersion: "}, {"CHANGELOG.md", "## "}} {
		text, err := os.ReadFile("../../" + c[0])
		if first := regexp.MustCompile(`(?m)^` + c[1] + `(\S+)`).FindSubmatch(text); first == nil || string(first[1]) != Number {
			t.Errorf("%s has %q, want %s: %v", c[0], first, Number, err)
		}
	}
}
