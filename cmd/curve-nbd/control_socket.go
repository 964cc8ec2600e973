package main

import (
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

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/control"
)

// Where a gateway listens for commands, and where they look for it, when neither flag nor
// variable nor configuration file says. Root's gateway, which is systemd's too, has a
// directory of the system. Anybody else's has one of the user's session or, where there
// is no session (su, cron, a container), one below the user's home. Commands look into
// all that are the user's: a session may have begun since the gateway did.

const (
	systemRuntimeDir  = "/run/curve-nbd"
	controlSocketName = "control.sock"
	// lookTimeout bounds the question whether anybody listens on a socket.
	lookTimeout = time.Second
)

// runtimeDirs are the directories in which the user's gateway may have its sockets, that
// of one which starts now first.
func runtimeDirs() []string {
	if os.Getuid() == 0 {
		return []string{systemRuntimeDir}
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = filepath.Dir(systemRuntimeDir) // which serve may not use, and says so
	}
	return userRuntimeDirs(os.Getuid(), os.Getenv("XDG_RUNTIME_DIR"), cache)
}

// userRuntimeDirs leaves out what is not the user's: su keeps the variables of whom it
// was called by.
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

// defaultControl is where a gateway listens unless told otherwise.
func defaultControl() string { return controlIn(runtimeDirs()[0]) }

// defaultNBD is beside a control socket, so that gateways which differ in that do not meet.
func defaultNBD(controlPath string) string {
	return "unix:" + filepath.Join(filepath.Dir(controlPath), "nbd.sock")
}

// findGateway sets --control to where the user's gateway is, if nobody has set it, and says
// whether it looked for one in vain. A gateway that starts has the default.
func findGateway(ctx *cli.Context) (none bool, err error) {
	starts := cmdline.HasFlag(ctx.Command.Flags, "replace") && !ctx.Bool("replace")
	if starts || !cmdline.HasFlag(ctx.Command.Flags, "control") || ctx.IsSet("control") {
		return false, nil
	}
	for _, dir := range runtimeDirs() {
		if listening(controlIn(dir)) == nil {
			return false, ctx.Set("control", controlIn(dir))
		}
	}
	return true, nil
}

// listening is nil if somebody listens on a unix socket.
func listening(address string) error {
	conn, err := net.DialTimeout("unix", strings.TrimPrefix(address, "unix:"), lookTimeout)
	if err != nil {
		return err
	}
	return conn.Close()
}

// withPlaces says of a gateway that was looked for and not found where else it was looked
// for, and whose there is instead: that one is not taken for the user's own.
func withPlaces(err error) error {
	if !errors.Is(err, control.ErrUnreachable) {
		return err
	}
	for _, dir := range runtimeDirs()[1:] {
		err = fmt.Errorf("%w; there is none at %s either", err, controlIn(dir))
	}
	for _, dir := range othersRuntimeDirs() {
		switch e := listening(controlIn(dir)); {
		case e == nil:
			return fmt.Errorf("%w; another user's answers at %[2]s: to use it, give --control %[2]s", err, controlIn(dir))
		case errors.Is(e, fs.ErrPermission):
			return fmt.Errorf("%w; root has one at %s: to use it, run this with sudo", err, controlIn(dir))
		}
	}
	return err
}

// othersRuntimeDirs are those of root for a user, and for root those of whom sudo was
// called by.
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
