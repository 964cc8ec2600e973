package need

// This file tells tests which files are the project's, so that what a user has left in a checkout fails none.
// scripts/tracked.sh does the same for scripts.

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// TrackedFiles lists the files below root that git tracks, also those that are only staged, but not deleted ones. It fails
// outside a git checkout of this user.
func TrackedFiles(root string) ([]string, error) {
	// A look at the index makes the go command run a test again when a file was added.
	_, _ = os.Stat(filepath.Join(root, ".git", "index"))
	out, err := exec.Command("git", "-C", root, "ls-files", "-z").Output()
	if err != nil {
		return nil, err
	} else if len(out) == 0 {
		return nil, errors.New("the sources lie in a checkout of something else")
	}
	return slices.DeleteFunc(strings.FieldsFunc(string(out), func(r rune) bool { return r == 0 }), func(file string) bool {
		_, err := os.Lstat(filepath.Join(root, file))
		return err != nil
	}), nil
}
