package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

const imagePrefix = "cbd:"

// imageName is a volume as map and unmap take it: NAME, or Curve's cbd:POOL//NAME_USER_[:CLIENT.CONF].
type imageName struct {
	volume string
	// pool means nothing, in Curve too. user is "" for a plain name.
	pool, user, conf string
}

func parseImage(text string) (imageName, error) {
	rest, ok := strings.CutPrefix(text, imagePrefix)
	if !ok {
		return imageName{volume: text}, nil
	}
	var n imageName
	if end := strings.Index(rest, "_:"); end >= 0 {
		rest, n.conf = rest[:end+1], rest[end+2:]
	}
	pool, path, ok := strings.Cut(rest, "//")
	path, suffixed := strings.CutSuffix(path, "_")
	user := strings.LastIndex(path, "_")
	if !ok || !suffixed || user <= 0 || user == len(path)-1 {
		return imageName{}, usagef("volume %q: write it as NAME, or as cbd:POOL//NAME_USER_", text)
	}
	n.pool, n.volume, n.user = pool, path[:user], path[user+1:]
	return n, nil
}

func (n imageName) isCurves() bool { return n.user != "" }

// String returns a text that parseImage reads back.
func (n imageName) String() string {
	switch {
	case !n.isCurves() && strings.HasPrefix(n.volume, imagePrefix):
		return "/" + n.volume
	case !n.isCurves():
		return n.volume
	}
	return strings.TrimSuffix(fmt.Sprintf("%s%s//%s_%s_:%s", imagePrefix, n.pool, n.volume, n.user, n.conf), ":")
}

// anywhere returns the name as it is valid in any working directory.
func (n imageName) anywhere() imageName {
	if path, err := filepath.Abs(n.conf); err == nil && n.conf != "" {
		n.conf = path
	}
	return n
}

// curveBSOf returns the CurveBS cluster of a gateway, nil if it has another backend.
func curveBSOf(ctx context.Context, gw *control.Client) (*controlpb.CurveBS, error) {
	status, err := gw.GetStatus(ctx, &controlpb.GetStatusRequest{})
	return status.GetCurvebs(), err
}

// checkGateway refuses a name in Curve's spelling that is of another user or cluster than the gateway's.
// asCurve says that the name is in that spelling, and the gateway serves CurveBS.
func (n imageName) checkGateway(deadline context.Context, ctx *cli.Context, gw *control.Client) (asCurve bool, err error) {
	if !n.isCurves() {
		return false, nil
	}
	served, err := curveBSOf(deadline, gw)
	if err == nil {
		err = n.checkCluster(deadline, ctx, served)
	}
	if err == nil && served == nil {
		fmt.Fprintf(ctx.App.ErrWriter, "note: this gateway does not serve CurveBS, so the name means its own volume %s; "+
			"for CurveBS, stop it, and write :CLIENT.CONF behind the name or put the file at %s\n", plainName(n.volume), defaultCurveConf)
	}
	return served != nil, err
}

// checkCluster is checkGateway for a gateway that serves a cluster, or for nil none.
func (n imageName) checkCluster(deadline context.Context, ctx *cli.Context, served *controlpb.CurveBS) error {
	const help = "a gateway has one cluster and one user: stop this one if it is not needed (`status` shows its PID), or give --control unix:PATH of another one, which map starts if it does not run"
	mds, source, err := n.cluster(ctx)
	switch {
	case served == nil && n.conf != "" && err == nil:
		return fmt.Errorf("%s names a CurveBS cluster, and this gateway serves volumes of its own: write only the name for one of those; %s",
			n.conf, help)
	case served == nil: // scripts may keep Curve's spelling after a move to our own store
		return nil
	case err != nil:
		return usagef("the cluster of the name: %v", err)
	case n.user != served.User:
		return fmt.Errorf("the name is of user %q, and this gateway serves user %q; %s", n.user, served.User, help)
	case len(mds) > 0 && !isCluster(deadline, mds, served):
		return fmt.Errorf("by %s the name is on the cluster at %s, and this gateway serves the one at %s; %s",
			source, strings.Join(mds, ","), strings.Join(served.Mds, ","), help)
	}
	return nil
}

// defaultCurveConf is where Curve's tools find the cluster of a name without a client.conf.
var defaultCurveConf = "/etc/curve/client.conf"

// cluster returns the MDS that the name means, and what says so: its client.conf, the settings, or Curve's
// default file. It returns none if nothing does.
func (n imageName) cluster(ctx *cli.Context) (mds []string, source string, err error) {
	conf := n.conf
	if conf == "" {
		if mds := serveSetting(ctx, "curve-mds"); mds != "" {
			return strings.Split(strings.ReplaceAll(mds, " ", ""), ","), "the setting curve_mds", nil
		}
		conf = serveSetting(ctx, "curve-conf")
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
	cluster, about, err := connectCurveBS(ctx, curvebs.Options{MDS: mds, User: "nobody"})
	return err == nil && cluster.Close() == nil && about.ClusterID == served.ClusterId
}
