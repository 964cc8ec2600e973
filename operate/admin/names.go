package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
	"github.com/opencurve/curve-nbd/operate/store"
)

// names resolves the names of volumes at one gateway. A plain name refers to the gateway's own store. A name in Curve's
// spelling may refer to any user and cluster, so two names mean the same volume only if their clusters are the same.
type names struct {
	Host
	// served is nil unless the gateway's own store is CurveBS.
	served *controlpb.CurveBS
	list   *controlpb.DeviceList
}

func (h Host) namesAt(deadline context.Context, gw *control.Client) (n names, err error) {
	n.Host = h
	if n.served, err = CurveBSOf(deadline, gw); err == nil {
		n.list, err = gw.ListDevices(deadline, &controlpb.ListDevicesRequest{})
	}
	return n, err
}

// mdsOf returns the MDS of a name in Curve's spelling, or nil if the name is simply one of the gateway's volumes.
func (n names) mdsOf(name curvetab.Image) ([]string, error) {
	if !name.IsCurves() {
		return nil, nil
	}
	switch mds, _, err := n.clusterOfName(name); {
	case n.served == nil && (name.Conf == "" || errors.Is(err, fs.ErrNotExist)): // scripts may keep the spelling after a move to our own store
		return nil, nil
	case err != nil:
		return nil, plain.UsageErrorf("the cluster of the name: %v", err)
	case len(mds) == 0:
		return n.served.Mds, nil
	default:
		return mds, nil
	}
}

// noteOwn tells the user if a name in Curve's spelling does not mean CurveBS.
func (n names) noteOwn(notes Notes, name curvetab.Image) {
	if mds, err := n.mdsOf(name); name.IsCurves() && mds == nil && err == nil {
		notes.add("note: this gateway does not serve CurveBS, so the name means its own volume %s; "+
			"for CurveBS, write :CLIENT.CONF behind the name, or give the gateway the settings curve_conf and curve_user", plain.Name(name.Volume))
	}
}

// clusterOf returns the id of a name's CurveBS cluster, or "" for a store of ours.
func (n names) clusterOf(deadline context.Context, name curvetab.Image) (string, error) {
	mds, err := n.mdsOf(name)
	if mds == nil || slices.ContainsFunc(mds, func(address string) bool { return slices.Contains(n.served.GetMds(), address) }) {
		return n.served.GetClusterId(), err
	}
	// The same MDS may have other addresses. Every user may ask for the id, and only root needs a password.
	cluster, about, err := store.ConnectCurveBS(deadline, curvebs.Options{MDS: mds, User: "nobody"})
	if err != nil {
		return "", fmt.Errorf("the cluster of the name: %w", err)
	}
	return about.ClusterID, cluster.Close()
}

// means reports whether a name refers to a device's volume. The name by which the device was mapped always does, even
// if its client.conf has changed since.
func (n names) means(deadline context.Context, name curvetab.Image, d *controlpb.Device) (bool, error) {
	if strings.TrimPrefix(name.Volume, "/") != d.Volume || d.Image == name.String() {
		return d.Image != "" && d.Image == name.String(), nil
	}
	cluster, err := n.clusterOf(deadline, name)
	return err == nil && cluster == cmp.Or(d.CurveCluster, n.served.GetClusterId()), err
}

// devicesOf returns the devices of a name's volume.
func (n names) devicesOf(deadline context.Context, name curvetab.Image) (found []*controlpb.Device, unknown error) {
	for _, d := range n.list.Devices {
		is, err := n.means(deadline, name, d)
		unknown = cmp.Or(unknown, err)
		if is {
			found = append(found, d)
		}
	}
	if len(found) > 0 {
		return found, nil
	}
	return nil, unknown
}

// linesOf returns a test for the lines of the table that belong to a device's volume. A line that cannot be resolved
// does not.
func (n names) linesOf(deadline context.Context, d *controlpb.Device) func(curvetab.Entry) bool {
	return func(e curvetab.Entry) bool {
		name, err := curvetab.ParseImage(e.Image)
		is, _ := n.means(deadline, name, d)
		return is && err == nil
	}
}

// direct adds the user and cluster of a name to a request.
func (n names) direct(name curvetab.Image, req *controlpb.MapVolumeRequest) (err error) {
	req.CurveMds, err = n.mdsOf(name)
	if req.CurveMds == nil {
		return err
	}
	if file := n.Setting("curve-password-file"); name.User == curvebs.Root && file != "" {
		req.CurvePasswordFile, err = filepath.Abs(file)
	}
	req.CurveUser = name.User
	return err
}

// defaultCurveConf is where Curve's tools find the cluster of a name without a client.conf.
const defaultCurveConf = "/etc/curve/client.conf"

// clusterOfName returns the MDS that the name means, and what says so: its client.conf, the settings, or Curve's
// default file. It returns none if nothing does.
func (h Host) clusterOfName(n curvetab.Image) (mds []string, source string, err error) {
	conf := n.Conf
	if conf == "" {
		if mds := h.Setting("curve-mds"); mds != "" {
			return strings.Split(strings.ReplaceAll(mds, " ", ""), ","), "the setting curve_mds", nil
		}
		conf = h.Setting("curve-conf")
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
