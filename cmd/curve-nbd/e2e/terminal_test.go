//go:build !quick

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// terminal is a program that has a terminal of its own.
type terminal struct {
	t    *testing.T
	keys *os.File

	mu     sync.Mutex // guards screen
	screen strings.Builder
	grown  chan struct{}
	exited chan struct{}
}

// onTerminal starts cmd on a terminal so many columns wide.
func onTerminal(t *testing.T, columns int, cmd *exec.Cmd) *terminal {
	t.Helper()
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	must(t, err)
	keys := os.NewFile(uintptr(fd), "/dev/ptmx") // not to block, so that Close ends a Read
	must(t, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	must(t, err)
	side, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must(t, err)
	defer side.Close()
	must(t, unix.IoctlSetWinsize(int(side.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 50, Col: uint16(columns)}))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = side, side, side
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	must(t, cmd.Start())
	term := &terminal{t: t, keys: keys, grown: make(chan struct{}, 1), exited: make(chan struct{})}
	go term.read(cmd)
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		keys.Close()
		<-term.exited
	})
	return term
}

// read ends when the last that has the terminal open is gone, or the test.
func (term *terminal) read(cmd *exec.Cmd) {
	defer close(term.exited)
	defer func() { _ = cmd.Wait() }()
	for text := make([]byte, 4096); ; {
		n, err := term.keys.Read(text)
		term.mu.Lock()
		term.screen.Write(text[:n])
		term.mu.Unlock()
		select {
		case term.grown <- struct{}{}:
		default:
		}
		if err != nil {
			return
		}
	}
}

// shown is all that the program has written.
func (term *terminal) shown() string {
	term.mu.Lock()
	defer term.mu.Unlock()
	return term.screen.String()
}

func (term *terminal) press(keys string) {
	term.t.Helper()
	if _, err := term.keys.WriteString(keys); err != nil {
		term.t.Fatal(err)
	}
}

// await waits until the program has written part, from the byte from on, and returns what
// it has written since.
func (term *terminal) await(from int, part string) string {
	term.t.Helper()
	late := time.After(testTimeout)
	for {
		if text := term.shown()[from:]; strings.Contains(text, part) {
			return text
		}
		select {
		case <-term.grown:
		case <-term.exited:
			if text := term.shown()[from:]; strings.Contains(text, part) {
				return text
			}
			term.t.Fatalf("it ended without %q:\n%q", part, term.shown())
		case <-late:
			term.t.Fatalf("it does not show %q:\n%q", part, term.shown())
		}
	}
}
