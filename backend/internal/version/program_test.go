package version

import (
	"regexp"
	"testing"
)

// The go command gives a test no data of git, like a program that is built from an archive of the sources.
func TestAProgramWithoutDataOfGitIsKnownByItsContents(t *testing.T) {
	if !regexp.MustCompile(`^devel\+[0-9a-f]{12}$`).MatchString(Program()) {
		t.Errorf("the version is %q", Program())
	}
}
