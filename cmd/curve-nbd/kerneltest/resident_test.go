package kerneltest

import (
	"encoding/json"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// startResident starts the process that runs most command lines of curve-nbd, once for all tests.
// It spares the guest the start of a program for each, which takes up to half a second. It is the
// test binary of cmd/curve-nbd, in ./commands.test.
var startResident = sync.OnceValues(func() (socket string, err error) {
	dir, err := os.MkdirTemp("/tmp", "resident")
	if err != nil {
		return "", err
	}
	socket = filepath.Join(dir, "socket")
	cmd := exec.Command("./commands.test")
	cmd.Env = append(os.Environ(), "CURVE_RESIDENT="+socket)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	if err := cmd.Start(); err != nil {
		return "", err
	}
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if conn, err := net.Dial("unix", socket); err == nil {
			return socket, conn.Close()
		}
	}
	return "", os.ErrDeadlineExceeded
})

// runResident runs a command line without starting a program.
func runResident(t *testing.T, args ...string) outcome {
	t.Helper()
	socket, err := startResident()
	if err != nil {
		t.Fatalf("start ./commands.test: %v", err)
	}
	conn, err := net.Dial("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(3 * testTimeout))
	var answer struct {
		Code           int
		Stdout, Stderr string
	}
	if err := json.NewEncoder(conn).Encode(args); err != nil {
		t.Fatal(err)
	}
	if err := json.NewDecoder(conn).Decode(&answer); err != nil {
		t.Fatalf("curve-nbd %q: %v", args, err)
	}
	return outcome{code: answer.Code, out: answer.Stdout, errors: answer.Stderr}
}
