package attachinfo

import (
	"context"
	"fmt"
	"net"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// findPortals asks for what discovery would list at the chosen listener.
func (r *Route) findPortals(ctx context.Context, gw *control.Client) error {
	ips, err := net.DefaultResolver.LookupHost(ctx, r.Host)
	if err != nil {
		return plain.UsageErrorf("--host %q: give the IP address at which the host reaches the gateway: %v", r.Host, err)
	}
	list, err := gw.Paths().ListPortals(ctx, &controlpb.PortalsRequest{Reached: net.JoinHostPort(ips[0], r.Port)})
	r.Portals = list.GetAddresses()
	return err
}

// NVMeCLI returns the commands by which a Linux host connects to all gateways, and notes. secretFile may be "".
func NVMeCLI(r Route, secretFile string) (commands string, notes []string, _ error) {
	if r.User != "" && secretFile == "" {
		return "", nil, plain.UsageErrorf("the subsystem requires DH-HMAC-CHAP: give --credentials FILE, where the host has the secret of the user %q", r.User)
	}
	notes = []string{fmt.Sprintf("the volume is namespace %d in `nvme list`", r.LUN)}
	if r.Initiator != "" { // the option would make two hosts that paste the commands look like one
		notes = append(notes, fmt.Sprintf("this is for the host whose /etc/nvme/hostnqn has %s", r.Initiator))
	}
	if r.Mutual {
		notes = append(notes, "add dhchap_ctrl_secret to check the subsystem's secret too")
	}
	flags, kernelOptions := "--ctrl-loss-tmo=-1 --reconnect-delay=1", "ctrl_loss_tmo=-1,reconnect_delay=1"
	if len(r.Portals) > 1 {
		flags += " --keep-alive-tmo=1"
		kernelOptions += ",keep_alive_tmo=1"
	}
	commands = "modprobe nvme-tcp\n"
	for _, portal := range r.Portals {
		host, port, _ := net.SplitHostPort(portal)
		if r.User == "" {
			commands += fmt.Sprintf("nvme connect -t tcp -a %s -s %s -n %s %s\n", plain.ShellWord(host), plain.ShellWord(port), plain.ShellWord(r.Target), flags)
			continue
		}
		// `nvme connect` would show the secret in ps. The shell's own echo starts no process.
		request := fmt.Sprintf("transport=tcp,traddr=%s,trsvcid=%s,nqn=%s,%s", host, port, r.Target, kernelOptions)
		commands += fmt.Sprintf(`echo %s",hostnqn=$(cat /etc/nvme/hostnqn),hostid=$(cat /etc/nvme/hostid),dhchap_secret=$(cat %s)" >/dev/nvme-fabrics`+"\n",
			plain.ShellWord(request), plain.ShellWord(secretFile))
	}
	return commands, notes, nil
}
