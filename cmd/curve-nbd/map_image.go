package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/curvetab"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/store"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// curveBSOf returns the CurveBS cluster of a gateway, nil if it has another backend.
func curveBSOf(ctx context.Context, gw *control.Client) (*controlpb.CurveBS, error) {
	status, err := gw.GetStatus(ctx, &controlpb.GetStatusRequest{})
	return status.GetCurvebs(), err
}

// checkGateway refuses a name in Curve's spelling that is of another user or cluster than the gateway's.
// asCurve says that the name is in that spelling, and the gateway serves CurveBS.
func checkGateway(deadline context.Context, ctx *cli.Context, n curvetab.Image, gw *control.Client) (asCurve bool, err error) {
	if !n.IsCurves() {
		return false, nil
	}
	served, err := curveBSOf(deadline, gw)
	if err == nil {
		err = checkCluster(deadline, ctx, n, served)
	}
	if err == nil && served == nil {
		fmt.Fprintf(ctx.App.ErrWriter, "note: this gateway does not serve CurveBS, so the name means its own volume %s; "+
			"for CurveBS, stop it, and write :CLIENT.CONF behind the name or put the file at %s\n", plain.Name(n.Volume), defaultCurveConf)
	}
	return served != nil, err
}

// checkCluster is checkGateway for a gateway that serves a cluster, or for nil none.
func checkCluster(deadline context.Context, ctx *cli.Context, n curvetab.Image, served *controlpb.CurveBS) error {
	const help = "a gateway has one cluster and one user: stop this one if it is not needed (`status` shows its PID), or give --control unix:PATH of another one, which map starts if it does not run"
	mds, source, err := clusterOfName(ctx, n)
	switch {
	case served == nil && n.Conf != "" && err == nil:
		return fmt.Errorf("%s names a CurveBS cluster, and this gateway serves volumes of its own: write only the name for one of those; %s",
			n.Conf, help)
	case served == nil: // scripts may keep Curve's spelling after a move to our own store
		return nil
	case err != nil:
		return usage.Errorf("the cluster of the name: %v", err)
	case n.User != served.User:
		return fmt.Errorf("the name is of user %q, and this gateway serves user %q; %s", n.User, served.User, help)
	case len(mds) > 0 && !isCluster(deadline, mds, served):
		return fmt.Errorf("by %s the name is on the cluster at %s, and this gateway serves the one at %s; %s",
			source, strings.Join(mds, ","), strings.Join(served.Mds, ","), help)
	}
	return nil
}

// defaultCurveConf is where Curve's tools find the cluster of a name without a client.conf.
var defaultCurveConf = "/etc/curve/client.conf"

// clusterOfName returns the MDS that the name means, and what says so: its client.conf, the settings, or Curve's
// default file. It returns none if nothing does.
func clusterOfName(ctx *cli.Context, n curvetab.Image) (mds []string, source string, err error) {
	conf := n.Conf
	if conf == "" {
		if mds := cmdline.Setting(ctx, "curve-mds"); mds != "" {
			return strings.Split(strings.ReplaceAll(mds, " ", ""), ","), "the setting curve_mds", nil
		}
		conf = cmdline.Setting(ctx, "curve-conf")
	}
	if conf == "" {
		if _, missing := os.Stat(defaultCurveConf); missing != nil {
			return nil, "", nil
		}
		conf = defaultCurveConf
	}
	mds, err = curvebs.ReadConf(conf)
	return mds, conf, err
}

// isCluster says whether the addresses are known to be those of a gateway's cluster.
func isCluster(ctx context.Context, mds []string, served *controlpb.CurveBS) bool {
	if slices.ContainsFunc(mds, func(address string) bool { return slices.Contains(served.Mds, address) }) {
		return true
	}
	// The same MDS may have other addresses. Every user may ask for the id, and only root needs a password.
	cluster, about, err := store.ConnectCurveBS(ctx, curvebs.Options{MDS: mds, User: "nobody"})
	return err == nil && cluster.Close() == nil && about.ClusterID == served.ClusterId
}
