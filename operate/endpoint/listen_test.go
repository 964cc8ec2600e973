package endpoint

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/testkit/need"
)

// Who says 0.0.0.0 has thought of IPv4, and of a firewall for it.
func TestListenerIsOfTheFamilyItSays(t *testing.T) {
	has6 := func() bool {
		l, err := net.Listen("tcp6", "[::1]:0")
		if err == nil {
			l.Close()
		}
		return err == nil
	}
	for _, c := range []struct {
		address  string
		ip4, ip6 bool
	}{
		{"0.0.0.0:0", true, false},
		{"127.0.0.1:0", true, false},
		{"[::1]:0", false, true},
		{"[::]:0", true, true},
		{":0", true, true},
	} {
		t.Run(c.address, func(t *testing.T) {
			if c.ip6 && !has6() {
				need.Missing(t, "there is no IPv6 here")
			}
			l, err := ListenTCP(c.address)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			_, port, err := net.SplitHostPort(l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			for host, want := range map[string]bool{"127.0.0.1": c.ip4, "::1": c.ip6} {
				conn, err := net.Dial("tcp", net.JoinHostPort(host, port))
				if reached := err == nil && arrivesAt(l, conn, want); reached != want {
					t.Errorf("to %s: %v, want it to be reached: %v", host, err, want)
				}
				if err == nil {
					conn.Close()
				}
			}
		})
	}
}

func TestAddressesThatAreNone(t *testing.T) {
	for address, says := range map[string]string{
		"":                "HOST:PORT",
		"3260":            "HOST:PORT",
		"127.0.0.1":       "HOST:PORT",
		"::1:3260":        "brackets",
		"unix:/tmp/x":     `port "/tmp/x"`,
		"127.0.0.1:x":     `port "x"`,
		"127.0.0.1:99999": `port "99999"`,
		"127.0.0.1:-1":    `port "-1"`,
	} {
		l, err := ListenTCP(address)
		if err == nil {
			l.Close()
		}
		if !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: %v, want ErrInvalid that says %s", address, err, says)
		}
	}
}

func TestUnixSocketsHaveTheModeAndGroupThatTheirAddressSays(t *testing.T) {
	dir, err := os.MkdirTemp("", "sock") // t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	own := os.Getgid()
	groups, err := os.Getgroups()
	if err != nil {
		t.Fatal(err)
	}
	other := own
	for _, g := range groups {
		if g != own {
			other = g
		}
	}
	if os.Getuid() == 0 {
		need.Root(t)
		other = 12345
	}
	for _, c := range []struct {
		options string
		mode    os.FileMode
		gid     int
	}{
		{"", 0o600, own},
		{"?mode=0600", 0o600, own},
		{"?mode=666", 0o666, own},
		{"?group=" + strconv.Itoa(other), 0o660, other},
		{"?mode=0620&group=" + strconv.Itoa(other), 0o620, other},
	} {
		path := filepath.Join(dir, "s")
		l, err := Listen("unix:" + path + c.options)
		if err != nil {
			t.Errorf("%q: %v", c.options, err)
			continue
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if gid := int(info.Sys().(*syscall.Stat_t).Gid); gid != c.gid || info.Mode().Perm() != c.mode {
			t.Errorf("%q: mode %#o, group %d; want %#o, %d", c.options, info.Mode().Perm(), gid, c.mode, c.gid)
		}
		l.Close()
	}
	for options, says := range map[string]string{
		"?mode=0888": `"0888"`, "?mode=0": `"0"`, "?mode=07777": "07777", "?group=no-such-group": "no-such-group", "?mod=0600": `"mod"`, "?mode=%zz": "zz",
	} {
		l, err := Listen("unix:" + filepath.Join(dir, "s") + options)
		if err == nil {
			l.Close()
		}
		if !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: %v, want ErrInvalid that says %s", options, err, says)
		}
	}
}

func TestAdvertisedAddressIsOneThatOthersCanUse(t *testing.T) {
	addr := func(s string) net.Addr {
		a, err := net.ResolveTCPAddr("tcp", s)
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	for _, c := range []struct{ name, given, on, want string }{
		{"where it listens", "", "127.0.0.1:6710", "127.0.0.1:6710"},
		{"given", "box.example:7000", "0.0.0.0:6710", "box.example:7000"},
		{"everywhere", "", "0.0.0.0:6710", ""},
		{"everywhere, IPv6", "", "[::]:6710", ""},
		{"no port", "box.example", "127.0.0.1:1", ""},
		{"port 0", "box.example:0", "127.0.0.1:1", ""},
		{"no host", ":7000", "127.0.0.1:1", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := Advertised("advertise", c.given, addr(c.on))
			if got != c.want || (err != nil) != (c.want == "") || err != nil && !errors.Is(err, plain.ErrUsage) {
				t.Errorf("got %q, %v; want %q", got, err, c.want)
			}
		})
	}
}

func TestRuntimeDirsAreTheUsersOwn(t *testing.T) {
	mine, uid := t.TempDir(), os.Getuid()
	for _, c := range []struct {
		name    string
		uid     int
		session string
		want    []string
	}{
		{"session", uid, mine, []string{mine + "/curve-nbd", "/home/.cache/curve-nbd"}},
		{"no session", uid, "", []string{"/home/.cache/curve-nbd"}},
		{"session of another user", uid + 1, mine, []string{"/home/.cache/curve-nbd"}},
		{"session that has ended", uid, "/run/user/none", []string{"/home/.cache/curve-nbd"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := userRuntimeDirs(c.uid, c.session, "/home/.cache")
			// Where the user is logged in, there is the session's directory besides.
			got = slices.DeleteFunc(got, func(dir string) bool { return filepath.Dir(filepath.Dir(dir)) == "/run/user" })
			if !slices.Equal(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// arrivesAt says whether a connection leads to l. In the other family, another process may have the same port number. So
// where none is expected, a second connection marks the end of the listener's queue.
func arrivesAt(l net.Listener, conn net.Conn, expected bool) bool {
	if !expected {
		marker, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			return true
		}
		defer marker.Close()
	}
	first, err := l.Accept()
	if err != nil {
		return false
	}
	defer first.Close()
	return first.RemoteAddr().String() == conn.LocalAddr().String()
}
