package endpoint

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/pki"
)

// The default control socket is used when no flag, variable or configuration file names one. Root, and thus systemd's
// gateway, uses systemRuntimeDir. Other users use the first usable one of $XDG_RUNTIME_DIR/curve-nbd,
// /run/user/UID/curve-nbd and ~/.cache/curve-nbd; the last is for su, cron and containers, which have no login session.
// Commands search all of the user's directories, because a session may have begun after the gateway started.

const (
	systemRuntimeDir  = "/run/curve-nbd"
	controlSocketName = "control.sock"
	// lookTimeout bounds the check whether anybody listens on a socket.
	lookTimeout = time.Second
)

// RuntimeDirs are the directories in which the user's gateway may have its sockets. A gateway
// that starts now uses the first.
func RuntimeDirs() []string {
	if os.Getuid() == 0 {
		return []string{systemRuntimeDir}
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = filepath.Dir(systemRuntimeDir) // serve will fail there, with an error that says so
	}
	return userRuntimeDirs(os.Getuid(), os.Getenv("XDG_RUNTIME_DIR"), cache)
}

// userRuntimeDirs skips directories that the user does not own, because su keeps its caller's variables.
func userRuntimeDirs(uid int, session, cache string) (dirs []string) {
	for _, dir := range []string{session, filepath.Join("/run/user", strconv.Itoa(uid))} {
		if owner, err := ownerOf(dir); err == nil && owner == uid {
			dirs = append(dirs, filepath.Join(dir, "curve-nbd"))
		}
	}
	return slices.Compact(append(dirs, filepath.Join(cache, "curve-nbd")))
}

func ownerOf(path string) (uid int, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, err
	}
	return int(info.Sys().(*syscall.Stat_t).Uid), nil
}

func controlIn(dir string) string { return "unix:" + filepath.Join(dir, controlSocketName) }

// DefaultControl is where a gateway listens unless told otherwise.
func DefaultControl() string { return controlIn(RuntimeDirs()[0]) }

// DefaultNBD returns the default NBD socket. It is in the directory of the control socket, so that gateways with
// different directories do not collide.
func DefaultNBD(controlPath string) string {
	return "unix:" + filepath.Join(filepath.Dir(controlPath), "nbd.sock")
}

// Listening returns nil if somebody listens on a unix socket.
func Listening(address string) error {
	conn, err := net.DialTimeout("unix", strings.TrimPrefix(address, "unix:"), lookTimeout)
	if err != nil {
		return err
	}
	return conn.Close()
}

// WithSocketHints extends a control.ErrUnreachable with the other sockets that FindControl has tried, and with a hint if
// another user has a gateway. Commands never use another user's gateway by themselves, except through SharedControl.
func WithSocketHints(err error) error {
	if !errors.Is(err, control.ErrUnreachable) {
		return err
	}
	for _, dir := range RuntimeDirs()[1:] {
		err = fmt.Errorf("%w; there is none at %s either", err, controlIn(dir))
	}
	for _, dir := range othersRuntimeDirs() {
		switch e := Listening(controlIn(dir)); {
		case e == nil:
			return fmt.Errorf("%w; another user's answers at %[2]s: to use it, give --control %[2]s", err, controlIn(dir))
		case errors.Is(e, fs.ErrPermission):
			return fmt.Errorf("%w; root has one at %s: to use it, run this with sudo", err, controlIn(dir))
		}
	}
	return err
}

// othersRuntimeDirs returns root's directory for a user, and for root the directories of the user who called sudo.
func othersRuntimeDirs() []string {
	if os.Getuid() != 0 {
		return []string{systemRuntimeDir}
	}
	caller, err := user.LookupId(os.Getenv("SUDO_UID"))
	if err != nil {
		return nil
	}
	uid, err := strconv.Atoi(caller.Uid)
	if err != nil || uid == 0 {
		return nil
	}
	return userRuntimeDirs(uid, "", filepath.Join(caller.HomeDir, ".cache"))
}

// DefaultMDS is where an MDS listens unless told otherwise.
const DefaultMDS = "127.0.0.1:6700"

// CheckMDS returns a usage error unless addresses is a list of HOST:PORT of reasonable length.
func CheckMDS(addresses []string) error {
	const most = 64
	if len(addresses) > most {
		return plain.UsageErrorf("%d addresses of MDS: give at most %d", len(addresses), most)
	}
	for _, a := range addresses {
		if strings.HasPrefix(a, pki.TokenPrefix) && !strings.Contains(a, ":") {
			return plain.UsageErrorf("a token stands where the address of an MDS belongs: give it with --token")
		}
		if host, port, err := net.SplitHostPort(a); err != nil || host == "" || port == "" {
			return plain.UsageErrorf("--mds %q: write it as HOST:PORT, such as %s", a, DefaultMDS)
		}
	}
	return nil
}

// AnyMDSListens returns backend.ErrUnreachable if no address accepts a connection. A busy MDS passes, because its
// kernel accepts for it.
func AnyMDSListens(ctx context.Context, addresses []string) error {
	answers := make(chan error, len(addresses))
	for _, address := range addresses {
		go func() {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
			if err == nil {
				err = conn.Close()
			}
			answers <- err
		}()
	}
	var failed []error
	for range addresses {
		err := <-answers
		if err == nil {
			return nil
		}
		failed = append(failed, err)
	}
	return fmt.Errorf("%w: no MDS is there: %w", backend.ErrUnreachable, errors.Join(failed...))
}

// FindControl returns the control socket on which a gateway of this user listens or is about to, or "".
func FindControl() string {
	for _, dir := range RuntimeDirs() {
		err := Listening(controlIn(dir))
		if presence, unknown := PresenceAt(filepath.Join(dir, controlSocketName)); err == nil || errors.Is(err, syscall.EAGAIN) || unknown == nil && presence == Changing {
			return controlIn(dir)
		}
	}
	return ""
}

// SharedControl returns the control socket of the system's gateway if its --control-group admits this user, or "".
func SharedControl() string {
	if address := controlIn(systemRuntimeDir); Listening(address) == nil {
		return address
	}
	return ""
}
