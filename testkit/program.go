package testkit

import (
	"bytes"
	"os/exec"
	"testing"
)

// InstallProgram writes an executable file that the test may start at once. Another process writes it: a
// child that a parallel test starts meanwhile has this process's open files for a moment, and a program that
// is open for writing does not start ("text file busy", https://go.dev/issue/22315).
func InstallProgram(t testing.TB, path string, text []byte) {
	t.Helper()
	write := exec.Command("sh", "-c", `cat >"$0" && chmod 755 "$0"`, path)
	write.Stdin = bytes.NewReader(text)
	if said, err := write.CombinedOutput(); err != nil {
		t.Fatalf("write %s: %v: %s", path, err, said)
	}
}
