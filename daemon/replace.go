package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/daemon/handover"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/store"
)

// replace takes over from the running gateway, if Replace asks for it. It checks the settings first: once the old
// gateway has handed over, it cannot resume.
func (c *GatewayConfig) replace(ctx context.Context) (received handover.State, err error) {
	old, runs := admin.Gateway{Address: c.Control, Timeout: answerTimeout}, false
	if c.Replace {
		runs, err = old.Runs(ctx)
		if runs {
			err = c.checkSuccession(context.WithoutCancel(ctx), old)
		} else if err == nil && endpoint.Listening(handover.Path(c.controlPath)) == nil {
			err = fmt.Errorf("%w: its control socket is gone, so nobody can check that this one has the same volumes: stop it first", backend.ErrBusy)
		}
	}
	if err != nil {
		return received, fmt.Errorf("the running gateway goes on: %w", err)
	}
	c.showPresence()
	if !c.Replace {
		return received, nil
	}
	giveBack := c.Systemd.BecomeMain(ctx, handover.StartLimit)
	if !runs {
		c.Log.Info("there is no gateway to replace")
	} else if received, err = handover.TakeOver(ctx, c.controlPath, c.Log); err != nil {
		giveBack()
	}
	return received, err
}

// answerTimeout is how long a new gateway waits for the running one to report what it serves.
const answerTimeout = time.Minute

// checkSuccession refuses settings with which this gateway could not serve the volumes of the running one.
func (c *GatewayConfig) checkSuccession(ctx context.Context, old admin.Gateway) error {
	running, err := admin.Call(ctx, old, admin.GetStatus)
	if err != nil {
		return err
	}
	if err := c.sameVolumes(ctx, running); err != nil {
		return err
	}
	addresses := withTCP(c.HTTPListen, c.APIListen)
	for _, f := range c.frontEnds() {
		addresses = append(addresses, f.addresses...)
	}
	for i, address := range addresses {
		if slices.ContainsFunc(append(addresses[:i:i], c.Control), func(other string) bool { return collide(address, other) }) {
			return fmt.Errorf("%w: two listeners of this gateway would use %s: give each its own address", backend.ErrBusy, address)
		}
		if err := canListen(address, running.Listeners); err != nil && !(address == "tcp:"+c.HTTPListen && c.ignoresHTTPFailure(err)) {
			return err
		}
	}
	if err := cmp.Or(c.checkCertificates(), c.checkAPICertificates()); err != nil {
		return err
	}
	if err := c.checkStoreKey(ctx, old); err != nil {
		return err
	}
	for _, listener := range unserved(running.Listeners, addresses) {
		c.Log.Warn("the gateway that ran also listened here: its clients find nobody now. If that is wrong, start it again with the same --...-listen flags", "listener", listener)
	}
	return nil
}

// checkStoreKey refuses a store key with which this gateway could not open the volumes that the running one can.
func (c *GatewayConfig) checkStoreKey(ctx context.Context, old admin.Gateway) error {
	keys := c.TLS.StoreKeys()
	if c.Store.HasCluster() {
		return nil
	} else if keys.IsUnreadable() {
		return keys.Refresh()
	}
	status, err := admin.Call(ctx, old, func(deadline context.Context, gw *control.Client) (backend.KeyStatus, error) {
		return gw.KeyStatus(deadline)
	})
	switch {
	case errors.Is(err, backend.ErrNotSupported):
		return nil
	case err != nil || status.Volumes == len(status.Closed):
		return err
	}
	if err := keys.Check(status.Key); err != nil {
		return fmt.Errorf("%w: it has encrypted volumes, so give this one the same --store-key and --tls-dir (%v)", backend.ErrInvalid, err)
	}
	return nil
}

// unserved returns the listeners of the running gateway that have no counterpart among the
// addresses of its successor.
func unserved(theirs, addresses []string) (left []string) {
	for _, line := range theirs {
		kind, address, _ := strings.Cut(line, " ")
		// Other gateways look up where this one listens, so they follow a successor to another address.
		if kind != "control" && kind != "forward" && !slices.ContainsFunc(addresses, func(ours string) bool { return strings.HasSuffix(address, endOf(ours)) }) {
			left = append(left, line)
		}
	}
	return left
}

// collide reports whether two addresses cannot be listened on at the same time. canListen misses that, because it tries
// one at a time.
func collide(a, b string) bool {
	host := func(address string) string {
		h, _, _ := net.SplitHostPort(strings.TrimPrefix(address, "tcp:"))
		return h
	}
	everywhere := func(h string) bool { return h == "" || net.ParseIP(h).IsUnspecified() }
	return endOf(a) == endOf(b) && endOf(a) != ":0" && (host(a) == host(b) || everywhere(host(a)) || everywhere(host(b)))
}

// endOf returns the part of an address that does not depend on how the host is written.
func endOf(address string) string {
	address, _, _ = strings.Cut(address, "?") // the mode of a socket
	if _, port, err := net.SplitHostPort(strings.TrimPrefix(address, "tcp:")); err == nil {
		return ":" + port
	}
	return strings.TrimPrefix(address, "unix:")
}

// sameVolumes returns an error unless this gateway would serve the same volumes as the running one.
func (c *GatewayConfig) sameVolumes(ctx context.Context, running *controlpb.Status) error {
	if err := sameCurveBS(ctx, c.Store.CurveBS, running.GetCurvebs()); err != nil {
		return err
	}
	if running.GetCurvebs() != nil && running.DataDir == "" && c.Store.ReadOnly && !c.Store.HasCluster() {
		return nil // a read-only gateway of CurveBS creates no data directory
	}
	here, what := "", "those of a cluster"
	switch {
	case c.Store.HasCluster():
		cluster, err := store.ConnectCluster(ctx, c.Store, c.TLS, slog.New(slog.DiscardHandler))
		if err != nil {
			return err
		}
		if err := cluster.Close(); err != nil {
			return err
		}
	case c.Store.Memory:
		what = "none yet, in RAM"
	default:
		dir, err := filepath.Abs(c.Store.DataDir)
		if err != nil {
			return err
		}
		here, what = dir, "those in "+dir
	}
	if running.DataDir == here || sameFile(running.DataDir, here) {
		return nil
	}
	if running.GetCurvebs() != nil {
		return fmt.Errorf("%w: the running gateway keeps its iSCSI targets and access rules in another place (%s): stop it first, or correct --data-dir or --mds",
			backend.ErrInvalid, cmp.Or(running.DataDir, "not in a directory"))
	}
	theirs := "others"
	if running.DataDir != "" {
		theirs = "those in " + running.DataDir
	}
	return fmt.Errorf("%w: the running gateway serves other volumes (%s) than this one would (%s): stop it first, or correct --data-dir or --mds",
		backend.ErrInvalid, theirs, what)
}

// sameCurveBS returns an error unless both gateways use the same CurveBS cluster and user, or neither uses CurveBS.
func sameCurveBS(ctx context.Context, ours *curvebs.Options, running *controlpb.CurveBS) error {
	switch {
	case running == nil && ours == nil:
		return nil
	case running == nil:
		return fmt.Errorf("%w: the running gateway does not serve CurveBS, and this one would: stop it first, or leave the --curve flags out", backend.ErrInvalid)
	case ours != nil:
		cluster, about, err := store.ConnectCurveBS(ctx, *ours)
		if err != nil {
			return err
		}
		if err := cluster.Close(); err != nil || about.ClusterID == running.ClusterId && about.User == running.User {
			return err
		}
	}
	return fmt.Errorf("%w: the running gateway serves other volumes (those of user %q on the CurveBS cluster at %s): stop it first, or correct --curve-mds, --curve-conf or --curve-user",
		backend.ErrInvalid, running.User, strings.Join(running.Mds, ","))
}

func sameFile(a, b string) bool {
	x, errX := os.Stat(a)
	y, errY := os.Stat(b)
	return errX == nil && errY == nil && os.SameFile(x, y)
}

// canListen checks that an address is free, or is in use by the running gateway, whose listeners are theirs.
func canListen(address string, theirs []string) error {
	l, err := endpoint.Listen(address)
	if err == nil {
		return l.Close()
	}
	if !errors.Is(err, backend.ErrBusy) {
		return err
	}
	for _, line := range theirs {
		if strings.HasSuffix(line, endOf(address)) {
			return nil
		}
	}
	return err
}

// awaitSuccessor opens the socket on which another gateway can ask to replace this one.
func (p *gatewayParts) awaitSuccessor(s *server) error {
	l, err := control.ListenUnix(handover.Path(p.config.controlPath), control.SocketMode)
	if err != nil {
		return fmt.Errorf("socket for a gateway that replaces this one: %w", err)
	}
	wait := func(l net.Listener) error { return p.successor.Wait(l, p.devices.manager.MayHandOver) }
	s.run("replace", l, wait, func(context.Context) error {
		if err := l.Close(); !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	})
	return nil
}

// handOverNBD gives a successor the sockets of local NBD clients. The commands that move data are left out, because they
// also depend on their control connection, which ends.
func (p *gatewayParts) handOverNBD(ctx context.Context) (err error) {
	if p.successor.Asked() {
		p.successor.State.Clients, err = p.nbd.HandOver(ctx, func(on net.Addr) bool { return on.String() != control.DataPath(p.config.controlPath) })
	}
	return err
}

// stopDevices leaves the devices to the next gateway. A successor gets their sockets. The devices are blocked from
// HandOver until the successor serves them, so as much work as possible is done before that call.
func (p *gatewayParts) stopDevices(ctx context.Context) error {
	if !p.successor.Asked() {
		return p.devices.manager.Close()
	}
	if p.store.Local != nil { // leaves little to do for Close
		// What fails here fails again, and is reported, when the backend is closed.
		if err := p.store.Local.Sync(ctx); err != nil {
			p.config.Log.Warn("sync before the hand-over", "error", err)
		}
	}
	p.successor.State.Devices = p.devices.manager.HandOver()
	return nil
}
