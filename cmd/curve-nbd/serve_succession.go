package main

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

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// A gateway that is to replace another finds out first whether it can: once the other has
// let go, there is none to go back to.

// checkSuccession refuses what would leave the volumes of the running gateway without
// one. Where none answers there is nothing to lose.
func checkSuccession(ctx *cli.Context, o serveOptions, log *slog.Logger) error {
	running, err := statusOf(ctx.Context, "unix:"+o.controlOn)
	if err != nil {
		return nil
	}
	if err := sameVolumes(ctx, running); err != nil {
		return fmt.Errorf("the running gateway goes on: %w", err)
	}
	addresses := append([]string{}, o.nbdOn...)
	for _, address := range append([]string{o.httpOn}, o.iscsiOn...) {
		if address != "" {
			addresses = append(addresses, "tcp:"+strings.TrimPrefix(address, "tcp:"))
		}
	}
	for _, address := range addresses {
		if err := canListen(address, running.Listeners); err != nil {
			return fmt.Errorf("the running gateway goes on: %w", err)
		}
	}
	if err := checkCertificates(ctx, o.nbdOn, log); err != nil {
		return fmt.Errorf("the running gateway goes on: %w", err)
	}
	for _, listener := range unserved(running.Listeners, addresses) {
		log.Warn("the gateway that ran also listened here: its clients find nobody now. If that is wrong, start it again with the same --...-listen flags", "listener", listener)
	}
	return nil
}

// unserved returns the listeners of the running gateway that have no counterpart among the
// addresses of its successor.
func unserved(theirs, addresses []string) (left []string) {
	for _, line := range theirs {
		kind, address, _ := strings.Cut(line, " ")
		if kind != "control" && !slices.ContainsFunc(addresses, func(ours string) bool { return strings.HasSuffix(address, endOf(ours)) }) {
			left = append(left, line)
		}
	}
	return left
}

// endOf returns the part of an address that does not depend on how the host is written.
func endOf(address string) string {
	address, _, _ = strings.Cut(address, "?") // the mode of a socket
	if _, port, err := net.SplitHostPort(strings.TrimPrefix(address, "tcp:")); err == nil {
		return ":" + port
	}
	return strings.TrimPrefix(address, "unix:")
}

func statusOf(ctx context.Context, address string) (*controlpb.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	client, err := control.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return client.GetStatus(ctx, &controlpb.GetStatusRequest{})
}

// sameVolumes says whether this gateway is to serve what the running one does.
func sameVolumes(ctx *cli.Context, running *controlpb.Status) error {
	if err := sameCurveBS(ctx, running.GetCurvebs()); err != nil {
		return err
	}
	if running.GetCurvebs() != nil && running.DataDir == "" && ctx.Bool("read-only") && len(ctx.StringSlice("mds")) == 0 {
		return nil // it may have no directory, see openRecordHome
	}
	here, what := "", "those of a cluster"
	switch mds := ctx.StringSlice("mds"); {
	case len(mds) > 0:
		store, err := connectCluster(ctx, mds, nil)
		if err != nil {
			return err
		}
		if err := store.Close(); err != nil {
			return err
		}
	case ctx.Bool("memory"):
		what = "none yet, in RAM"
	default:
		dir, err := filepath.Abs(ctx.String("data-dir"))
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

// sameCurveBS says whether both gateways have the same CurveBS cluster and user, or both none.
func sameCurveBS(ctx *cli.Context, running *controlpb.CurveBS) error {
	switch {
	case running == nil && !onCurveBS(ctx):
		return nil
	case running == nil:
		return fmt.Errorf("%w: the running gateway does not serve CurveBS, and this one would: stop it first, or leave the --curve flags out", backend.ErrInvalid)
	case onCurveBS(ctx):
		o, err := curveOptions(ctx)
		if err != nil {
			return err
		}
		cluster, about, err := connectCurveBS(ctx.Context, o)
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

// canListen tries an address, which the running gateway may have now.
func canListen(address string, theirs []string) error {
	l, err := listenNBD(address)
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
