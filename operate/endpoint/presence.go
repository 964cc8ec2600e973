package endpoint

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// Nobody listens on the control socket while a gateway starts, stops or is replaced. A command that took this for "no
// gateway" would start a second one, or report that nothing is mapped. So a gateway holds a lock beside its socket for
// all of its life, and the kernel releases it however the gateway ends.

// These are the bytes of the lock file. Gateways hold a shared lock on the first, and a command that starts a gateway
// locks the second.
const gatewayByte, starterByte = 0, 1

func lockPath(controlPath string) string { return controlPath + ".lock" }

func lock(controlPath string, kind int16, at int64) (release func(), err error) {
	f, err := os.OpenFile(lockPath(controlPath), os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: at, Len: 1}); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", f.Name(), err), f.Close())
	}
	return func() { _ = f.Close() }, nil
}

// ShowPresence tells commands that a gateway runs on a control socket, until release.
func ShowPresence(controlPath string) (release func(), err error) {
	return lock(controlPath, unix.F_RDLCK, gatewayByte)
}

// TryStarting gives one command at a time the right to start a gateway. release is nil while another has it.
func TryStarting(controlPath string) (release func(), err error) {
	if release, err = lock(controlPath, unix.F_WRLCK, starterByte); errors.Is(err, unix.EAGAIN) {
		return nil, nil
	}
	return release, err
}

// Presence says whether a control socket has a gateway.
type Presence int

const (
	// Absent is certain: the kernel has no listener and no lock.
	Absent Presence = iota
	// Changing is a gateway that starts, stops or is being replaced.
	Changing
	// Listens is a gateway that takes connections, however late it answers.
	Listens
)

// PresenceAt finds out from the kernel alone whether a control socket has a gateway. It returns control.ErrUnreachable
// if this user may not check the lock.
func PresenceAt(controlPath string) (Presence, error) {
	isMissing := func(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) }
	if err := Listening(controlPath); !isMissing(err) && !errors.Is(err, unix.ECONNREFUSED) {
		return Listens, nil // or the call that follows gets the same error, and explains it
	}
	f, err := os.Open(lockPath(controlPath))
	if isMissing(err) {
		return Absent, nil
	}
	held := unix.Flock_t{Type: unix.F_WRLCK, Start: gatewayByte, Len: 1}
	if err == nil {
		defer f.Close()
		err = unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &held)
	}
	if err != nil {
		return Changing, fmt.Errorf("%w: no gateway answers at unix:%s, and it is not known whether one is starting: %w", control.ErrUnreachable, controlPath, err)
	} else if held.Type != unix.F_UNLCK {
		return Changing, nil
	}
	return Absent, nil
}

// ListenerPID returns the process that listens on unix:PATH. It asks the kernel, since a gateway in a container knows
// itself by a number that means another process here.
func ListenerPID(address string) (int, error) {
	conn, err := net.Dial("unix", strings.TrimPrefix(address, "unix:"))
	if err != nil {
		return 0, fmt.Errorf("%w: %s: %w", control.ErrUnreachable, address, err)
	}
	defer conn.Close()
	if pid, _, _ := socket.Peer(conn); pid > 0 {
		return pid, nil
	}
	return 0, fmt.Errorf("the gateway at %s runs outside this container: stop it there", address)
}
