// Package endpoint knows the addresses of the servers: it parses them, listens on them, probes them, and says where a
// user's gateway has its sockets by default.
//
// A malformed address is a backend.ErrInvalid or a plain.ErrUsage, and an address in use is a backend.ErrBusy.
package endpoint

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"os/user"
	"strconv"
	"strings"
	"syscall"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// unixAddress is PATH, or PATH?mode=0660&group=kvm.
type unixAddress struct {
	path string
	mode fs.FileMode // 0 for 0600, or for 0660 with a group
	gid  int         // -1 for that of the process
}

func parseUnixAddress(text string) (a unixAddress, err error) {
	path, options, _ := strings.Cut(text, "?")
	a = unixAddress{path: path, gid: -1}
	bad := func(what string) (unixAddress, error) {
		return a, fmt.Errorf("%w: address \"unix:%s\": %s: write it as unix:PATH?mode=0660&group=GROUP", backend.ErrInvalid, text, what)
	}
	values, err := url.ParseQuery(options)
	if err != nil {
		return bad(err.Error())
	}
	for key, all := range values {
		value := all[len(all)-1]
		switch key {
		case "mode":
			mode, err := strconv.ParseUint(value, 8, 32)
			if err != nil || mode == 0 || mode > 0o777 {
				return bad(fmt.Sprintf("mode %q", value))
			}
			a.mode = fs.FileMode(mode)
		case "group":
			if a.gid, err = GroupID(value); err != nil {
				return bad(err.Error())
			}
		default:
			return bad(fmt.Sprintf("option %q", key))
		}
	}
	return a, nil
}

// GroupID looks up a group by its name or number. It returns -1 with an error.
func GroupID(name string) (int, error) {
	if gid, err := strconv.ParseUint(name, 10, 31); err == nil {
		return int(gid), nil
	}
	group, err := user.LookupGroup(name)
	if err != nil {
		return -1, fmt.Errorf("group %q: there is none", name)
	}
	return strconv.Atoi(group.Gid)
}

// listenUnix listens at PATH, or PATH?mode=0660&group=kvm. Nobody can connect before mode and group
// are right.
func listenUnix(text string) (net.Listener, error) {
	a, err := parseUnixAddress(text)
	if err != nil {
		return nil, err
	}
	return a.listen()
}

// ListenControl listens on a socket for this user and, unless gid is -1, for a group.
func ListenControl(path string, gid int) (net.Listener, error) {
	return unixAddress{path: path, gid: gid}.listen()
}

func (a unixAddress) listen() (net.Listener, error) {
	if a.gid < 0 && a.mode == 0 {
		return control.ListenUnix(a.path, control.SocketMode)
	}
	if a.mode == 0 {
		a.mode = 0o660
	}
	l, err := control.ListenUnix(a.path, control.SocketMode)
	if err != nil {
		return nil, err
	}
	if a.gid >= 0 {
		err = os.Chown(a.path, -1, a.gid)
	}
	if err == nil {
		err = os.Chmod(a.path, a.mode)
	}
	if err != nil {
		l.Close()
		return nil, fmt.Errorf("socket unix:%s: %w", a.path, err)
	}
	return l, nil
}

// CutGroup splits tcp:HOST:PORT?group=GROUP. Any other address stays as it is, and has the group -1.
func CutGroup(address string) (bare string, gid int, err error) {
	bare, option, found := strings.Cut(address, "?")
	if !found || !strings.HasPrefix(address, "tcp:") {
		return address, -1, nil
	}
	name, found := strings.CutPrefix(option, "group=")
	if !found || strings.Contains(name, "&") {
		return "", -1, fmt.Errorf("%w: address %q: write it as tcp:HOST:PORT?group=GROUP", backend.ErrInvalid, address)
	}
	gid, err = GroupID(name)
	if err != nil {
		return "", -1, fmt.Errorf("%w: address %q: %w", backend.ErrInvalid, address, err)
	}
	return bare, gid, nil
}

// SocketGroup returns the group that may connect to the file of a unix socket, or -1.
func SocketGroup(path string) int {
	var file syscall.Stat_t
	err := syscall.Lstat(path, &file)
	if err != nil || file.Mode&syscall.S_IWGRP == 0 {
		return -1
	}
	return int(file.Gid)
}

// Listen listens on unix:PATH or tcp:HOST:PORT.
func Listen(address string) (net.Listener, error) {
	kind, where, _ := strings.Cut(address, ":")
	switch {
	case kind == "unix":
		return listenUnix(where)
	case kind == "tcp":
		return ListenTCP(where)
	}
	return nil, fmt.Errorf("%w: address %q: write it as unix:PATH or tcp:HOST:PORT", backend.ErrInvalid, address)
}

// ListenTCP listens on HOST:PORT. As elsewhere on Linux, 0.0.0.0 means all IPv4 addresses, while [::] and an empty host
// mean both IPv4 and IPv6.
func ListenTCP(address string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, fmt.Errorf("%w: address %q: write it as HOST:PORT, with brackets around an IPv6 address", backend.ErrInvalid, address)
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return nil, fmt.Errorf("%w: address %q: port %q is none: write it as HOST:PORT", backend.ErrInvalid, address, port)
	}
	network := "tcp"
	if ip := net.ParseIP(host); ip != nil && ip.To4() != nil {
		network = "tcp4" // else Go takes 0.0.0.0 for [::]
	}
	var config net.ListenConfig
	listener, err := config.Listen(context.Background(), network, address)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf("%w: somebody listens on %s already: stop it or choose another port (0 picks a free one)", backend.ErrBusy, address)
	}
	if err != nil {
		return nil, fmt.Errorf("listen: %w", err)
	}
	return listener, nil
}

// IsLoopback reports whether only this machine can reach an address.
func IsLoopback(addr net.Addr) bool {
	tcp, ok := addr.(*net.TCPAddr)
	return !ok || tcp.IP.IsLoopback()
}

// Advertised returns the address at which others find a listener: the value of the flag, or else the address on which
// it listens. It refuses a wildcard address, which others cannot use.
func Advertised(flag, given string, on net.Addr) (string, error) {
	if given != "" {
		host, port, err := net.SplitHostPort(given)
		if err != nil || host == "" || port == "" || port == "0" {
			return "", plain.UsageErrorf("--%s %q: write it as HOST:PORT, such as 10.0.0.2:6710", flag, given)
		}
		return given, nil
	}
	if tcp, ok := on.(*net.TCPAddr); ok && tcp.IP.IsUnspecified() {
		return "", plain.UsageErrorf("it listens on %s, which tells others nothing: give the address of this machine with --%s", on, flag)
	}
	return on.String(), nil
}

// CloseAll closes listeners that have not been served.
func CloseAll(listeners []net.Listener) {
	for _, l := range listeners {
		l.Close()
	}
}
