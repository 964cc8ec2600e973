package member

import (
	"cmp"
	"context"
	"fmt"
	"os"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/doctor"
)

// planGateway moves the machine's gateway from its directory to the cluster.
func (p *planner) planGateway(ctx context.Context, mds []string, group string) error {
	g := p.gateway
	for key, allowed := range map[string]string{"curve_mds": "", "curve_conf": "", "memory": "false", "tls": "require", "tls_dir": p.path(tlsDir)} {
		if value := g.get(key); value != "" && value != allowed {
			p.find(doctor.Failed, g.path+" sets "+key, "remove that line, so that the gateway can serve this cluster")
		}
	}
	added, what := map[string]any{"mds": mds, "mds_cache": p.path(cacheFile)}, "name the cluster in "+g.path
	if group != "" && g.get("control_group") == "" {
		added["control_group"], what = group, what+", let the group "+group+" use the gateway without sudo"
	}
	if p.profile.Metrics && g.get("http_listen") == "" && g.get("mds") == "" {
		// It listens on all addresses, so that the page is at localhost, and the gateway starts without the network.
		added["http_listen"], what = fmt.Sprint(":", pagePort), fmt.Sprintf("%s, serve metrics on port %d", what, pagePort)
	}
	text, err := g.onCluster(added)
	if err != nil {
		return err
	}
	wasRunning, apply := p.Services.PID(ctx, gatewayUnit) != 0, p.Services.Start
	status, err := admin.StatusIfRuns(ctx, p.control())
	if err == nil && status == nil && g.get("mds") == "" {
		err = admin.CheckNoneWaits(p.control())
	}
	if err != nil {
		return fmt.Errorf("find out whether the gateway has volumes of its own: %w", err)
	}
	if wasRunning && status.GetClusterTls() != "" {
		if text == g.text {
			return nil
		}
		apply = p.Services.Reload
	} else if status != nil {
		p.checkLocalVolumes(ctx, status)
	}
	p.add(func(ctx context.Context) error {
		if err := writeText(g.path, text); err != nil {
			return err
		}
		if err := apply(ctx, gatewayUnit); err != nil {
			return err
		}
		return p.Services.Enable(ctx, mapUnit)
	}, func(ctx context.Context) error {
		if !wasRunning {
			apply = p.Services.Stop
		}
		if err := cmp.Or(writeText(g.path, g.text), apply(ctx, gatewayUnit)); err != nil {
			p.sayf("warning: %v", err) // the earlier steps are of no use to a gateway that does not start
		}
		if p.member {
			return nil
		}
		return os.RemoveAll(p.path(cacheFile))
	}, "%s, and start the gateway on it", what)
	return nil
}

func (p *planner) control() admin.Gateway {
	return admin.Gateway{Address: cmp.Or(p.gateway.get("control"), "unix:"+p.path(controlPath)), Timeout: answerTimeout}
}

// checkLocalVolumes fails the plan if the gateway serves volumes of its own, which it would stop serving.
func (p *planner) checkLocalVolumes(ctx context.Context, status *controlpb.Status) {
	volumes, err := admin.Call(ctx, p.control(), func(ctx context.Context, gw *control.Client) ([]backend.VolumeInfo, error) {
		return gw.Volumes(ctx, "")
	})
	if err != nil || len(volumes) > 0 {
		p.find(doctor.Failed, "the gateway serves volumes from "+cmp.Or(status.DataDir, "elsewhere")+", and would serve only the cluster's",
			"unmap them, run `systemctl stop curve-nbd`, and repeat this command; they stay where they are, and `volume copy` can move them later")
	}
}

// checkGatewayUnused returns backend.ErrBusy while a volume is open on this machine.
func (p *planner) checkGatewayUnused(ctx context.Context) error {
	status, err := admin.StatusIfRuns(ctx, p.control())
	if err != nil {
		return fmt.Errorf("find out whether volumes are in use on this machine: %w", err)
	} else if status == nil {
		return admin.CheckNoneWaits(p.control())
	}
	for _, e := range status.GetExports() {
		if len(e.GetClients()) > 0 {
			return fmt.Errorf("%w: volumes are in use on this machine: unmap them and disconnect their clients; `curve-nbd status` lists them", backend.ErrBusy)
		}
	}
	devices, err := admin.Mapped(ctx, p.control()) // one that waits for its volume is nobody's client
	if len(devices) > 0 {
		return fmt.Errorf("%w: volumes are in use on this machine: unmap them; `curve-nbd list-mapped` lists them", backend.ErrBusy)
	}
	return err
}
