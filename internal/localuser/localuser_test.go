package localuser

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// TestMain lets the test program be a client, which stays connected until the server closes.
func TestMain(m *testing.M) {
	network, address, isClient := strings.Cut(os.Getenv("LOCALUSER_DIAL"), " ")
	if !isClient {
		os.Exit(m.Run())
	}
	conn, err := net.Dial(network, address)
	if err == nil {
		_, _ = io.Copy(io.Discard, conn)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestOnlyRootAndTheNamedGroupsAreAdmitted(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can start clients as other users")
	}
	const stranger, named = 54321, 4242
	for _, on := range []struct{ name, network, listen, dial string }{
		{"unix", "unix", fmt.Sprint("@curve-nbd-localuser-", os.Getpid()), ""},
		{"IPv4", "tcp", "127.0.0.1:0", ""},
		{"IPv6", "tcp", "[::1]:0", ""},
		{"IPv4 to a listener for both", "tcp", ":0", "127.0.0.1"},
	} {
		t.Run(on.name, func(t *testing.T) {
			l, err := net.Listen(on.network, on.listen)
			if err != nil {
				t.Skip(err) // there are machines without IPv6
			}
			defer l.Close()
			address := l.Addr().String()
			if on.dial != "" {
				address = fmt.Sprint(on.dial, ":", l.Addr().(*net.TCPAddr).Port)
			}
			for _, c := range []struct {
				who      syscall.Credential
				admitted bool
			}{
				{syscall.Credential{}, true},
				{syscall.Credential{Uid: stranger, Gid: stranger}, false},
				{syscall.Credential{Uid: stranger, Gid: 0}, false},
				{syscall.Credential{Uid: stranger, Gid: named}, true},
				{syscall.Credential{Uid: stranger, Gid: stranger, Groups: []uint32{7, named}}, true},
			} {
				client := exec.CommandContext(t.Context(), "/proc/self/exe")
				client.Env = []string{"LOCALUSER_DIAL=" + on.network + " " + address}
				client.SysProcAttr = &syscall.SysProcAttr{Credential: &c.who}
				if err := client.Start(); err != nil {
					t.Fatal(err)
				}
				conn := must(l.Accept())
				err := Admit(conn, []int{named}, "the cure")
				conn.Close()
				_ = client.Wait()
				if (err == nil) != c.admitted {
					t.Errorf("%+v: %v", c.who, err)
				} else if err != nil && !(strings.Contains(err.Error(), "uid 54321") && strings.HasSuffix(err.Error(), "the cure")) {
					t.Errorf("the refusal lacks the user or the cure: %v", err)
				}
			}
		})
	}
}

// The kernel reports uid 0 for a socket that its process has closed, while the server can still read its requests.
func TestAClosedSocketIsNobodys(t *testing.T) {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	client := must(net.Dial("tcp", l.Addr().String()))
	conn := must(l.Accept())
	defer conn.Close()
	if err := Admit(conn, nil, ""); err != nil {
		t.Errorf("our own user: %v", err)
	}
	client.Close()
	if Admit(conn, nil, "") == nil {
		t.Error("a closed socket is admitted")
	}
}
