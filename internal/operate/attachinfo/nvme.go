package attachinfo

import (
	"context"
	"fmt"
	"net"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/usage"
)

// findPortals asks for what discovery would list at the chosen listener.
func (r *Route) findPortals(ctx context.Context, gw *control.Client) error {
	ips, err := net.DefaultResolver.LookupHost(ctx, r.Host)
	if err != nil {
		return usage.Errorf("--host %q: give the IP address at which the host reaches the gateway: %v", r.Host, err)
	}
	list, err := gw.Paths().ListPortals(ctx, &controlpb.PortalsRequest{Reached: net.JoinHostPort(ips[0], r.Port)})
	r.Portals = list.GetAddresses()
	return err
}

// NVMeCLI returns the commands by which a Linux host connects to all gateways, and notes. secretFile may be "".
func NVMeCLI(r Route, secretFile string) (commands string, notes []string, _ error) {
	options := "-n " + plain.ShellWord(r.Target) + " --ctrl-loss-tmo=-1 --reconnect-delay=1"
	if len(r.Portals) > 1 {
		options += " --keep-alive-tmo=1"
	}
	notes = []string{fmt.Sprintf("the volume is namespace %d in `nvme list`", r.LUN)}
	if r.Initiator != "" { // the option would make two hosts that paste the commands look like one
		notes = append(notes, fmt.Sprintf("this is for the host whose /etc/nvme/hostnqn has %s", r.Initiator))
	}
	if r.User != "" && secretFile == "" {
		return "", nil, usage.Errorf("the subsystem requires DH-HMAC-CHAP: give --credentials FILE, where the host has the secret of the user %q", r.User)
	} else if r.User != "" {
		options += ` --dhchap-secret="$(cat ` + plain.ShellWord(secretFile) + `)"`
	}
	if r.Mutual {
		notes = append(notes, "add --dhchap-ctrl-secret to check the subsystem's secret too")
	}
	commands = "modprobe nvme-tcp\n"
	for _, portal := range r.Portals {
		host, port, _ := net.SplitHostPort(portal)
		commands += fmt.Sprintf("nvme connect -t tcp -a %s -s %s %s\n", plain.ShellWord(host), plain.ShellWord(port), options)
	}
	return commands, notes, nil
}
