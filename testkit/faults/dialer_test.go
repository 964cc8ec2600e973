package faults

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"testing"

	"go.uber.org/goleak"
)

// dialVariable makes this test binary a process that dials an address, and copies what it
// says on standard input there and back.
const dialVariable = "FAULTS_TEST_DIAL"

func TestMain(m *testing.M) {
	address := os.Getenv(dialVariable)
	if address == "" {
		goleak.VerifyTestMain(m)
	}
	c, err := net.Dial("tcp", address)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	go io.Copy(c, os.Stdin)
	_, _ = io.Copy(os.Stdout, c)
}

// dialer is such a process.
type dialer struct {
	pid int
	in  io.WriteCloser
	out *bufio.Reader
}

func startDialer(t *testing.T, address string) *dialer {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), dialVariable+"="+address)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have ended
		_ = cmd.Wait()
	})
	return &dialer{pid: cmd.Process.Pid, in: in, out: bufio.NewReader(out)}
}

func (d *dialer) echo(t *testing.T, line string) {
	t.Helper()
	if _, err := fmt.Fprintln(d.in, line); err != nil {
		t.Fatal(err)
	}
	if got, err := d.out.ReadString('\n'); err != nil || got != line+"\n" {
		t.Fatalf("%q, %v; want %q", got, err, line)
	}
}
