// Package attachinfo works out how a virtual machine reaches a volume at a gateway, and writes that down as options of
// QEMU or as XML for libvirt. For an NVMe host, it writes the commands of nvme-cli.
package attachinfo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// Via is a front end.
type Via string

// The front ends.
const (
	Vhost Via = "vhost"
	NBD   Via = "nbd"
	ISCSI Via = "iscsi"
	NVMe  Via = "nvme"
)

// Request says what to describe. Only Volume is required.
type Request struct {
	Volume string
	// Via is by default Vhost if the volume has a socket and Host is "", and otherwise NBD.
	Via Via
	// Host is the gateway's name for a virtual machine on another host.
	Host string
	// Initiator chooses among the initiators that an iSCSI target lets in.
	Initiator string
}

// Route is the way to a volume.
type Route struct {
	Via      Via
	Volume   string
	ReadOnly bool
	// Serial and BlockSize are those of a vhost-user disk, so that the guest sees the same on each front end. They are
	// zero if the gateway does not support vhost-user.
	Serial    string
	BlockSize int64
	// Socket is the path of a unix socket. If it is "", Host and Port are set.
	Socket, Host, Port string
	// TLS says that an NBD client needs a certificate.
	TLS bool
	// Target and LUN name the unit of iSCSI. Initiator and User are "" if the target asks for no name and no CHAP.
	Target, Initiator, User string
	LUN                     int32
	// For NVMe, Portals has the addresses of all gateways, and Mutual says that the subsystem has a secret too.
	Portals []string
	Mutual  bool
}

// Find returns the route. Its errors name the command that would make one.
func Find(ctx context.Context, gw *control.Client, req Request) (Route, error) {
	if !slices.Contains([]Via{"", Vhost, NBD, ISCSI, NVMe}, req.Via) {
		return Route{}, plain.UsageErrorf("--via %q: use vhost, nbd, iscsi or nvme", req.Via)
	} else if req.Via == Vhost && req.Host != "" {
		return Route{}, plain.UsageErrorf("vhost-user works only on the gateway's own host: leave --host out, or use --via nbd")
	}
	v, err := gw.Volume(ctx, req.Volume)
	if err != nil {
		return Route{}, err
	}
	status, err := gw.GetStatus(ctx, &controlpb.GetStatusRequest{})
	if err != nil {
		return Route{}, err
	}
	r := Route{Via: cmp.Or(req.Via, NBD), Volume: v.Name, ReadOnly: status.ReadOnly || v.State == backend.VolumeSnapshot}
	disk, err := gw.Vhost().GetVhostDisk(ctx, &controlpb.GetVhostDiskRequest{Volume: v.Name})
	r.Serial, r.BlockSize = disk.GetSerial(), disk.GetBlockBytes()
	switch {
	case err != nil && (req.Via == Vhost || !errors.Is(err, backend.ErrNotSupported)):
		return r, err
	case disk.GetPath() != "" && (req.Via == Vhost || req.Via == "" && req.Host == ""):
		r.Via, r.Socket, r.ReadOnly = Vhost, disk.Path, disk.ReadOnly
		return r, nil
	case req.Via == Vhost:
		return r, fmt.Errorf("%w: the volume has no vhost-user socket: run `curve-nbd vhost add %s`", backend.ErrNotFound, plain.ShellWord(v.Name))
	}
	if err := r.chooseListener(status, req.Host); err != nil || r.Via == NBD {
		return r, err
	}
	targets, err := gw.ListTargets(ctx, &controlpb.ListTargetsRequest{})
	if err != nil {
		return r, err
	}
	if err = r.chooseUnit(targets.Targets, v.ID, req.Initiator); err == nil && r.Via == NVMe {
		err = r.findPortals(ctx, gw)
	}
	return r, err
}

// chooseListener prefers a unix socket, and then loopback, unless the machine is on another host.
func (r *Route) chooseListener(status *controlpb.Status, remote string) error {
	best := 0
	for _, line := range status.Listeners {
		address, is := strings.CutPrefix(line, string(r.Via)+" ")
		network, where, _ := strings.Cut(address, ":")
		found, rank := Route{Socket: where}, 3
		if network != "unix" {
			found, rank = tcpRoute(where, remote)
		} else if remote != "" {
			continue
		}
		if is && rank > best {
			best, r.Socket, r.Host, r.Port, r.TLS = rank, found.Socket, found.Host, found.Port, slices.Contains(status.SecureNbd, where)
		}
	}
	if best == 0 {
		example := map[Via]string{NBD: "tcp:0.0.0.0:10809", ISCSI: "0.0.0.0:3260", NVMe: "0.0.0.0:4420"}[r.Via]
		return fmt.Errorf("%w: the gateway has no %s listener that the machine could reach: start it with --%[2]s-listen %s", backend.ErrNotFound, r.Via, example)
	}
	return nil
}

// tcpRoute ranks a listener, with 0 for one that cannot be reached.
func tcpRoute(address, remote string) (_ Route, rank int) {
	host, port, _ := net.SplitHostPort(address)
	switch ip := net.ParseIP(host); {
	case ip.IsLoopback() && remote != "":
		return Route{}, 0
	case ip.IsLoopback(), host == remote:
		return Route{Host: host, Port: port}, 2
	case ip.IsUnspecified():
		host = "127.0.0.1"
	}
	return Route{Host: cmp.Or(remote, host), Port: port}, 1
}

// chooseUnit takes the first unit of the volume that an initiator may see.
func (r *Route) chooseUnit(targets []*controlpb.Target, id backend.VolumeID, initiator string) error {
	const anybody = "any"
	cure := "it is in no " + map[Via]string{ISCSI: "iSCSI target", NVMe: "NVMe subsystem"}[r.Via] + ": run `curve-nbd target create`, `lun add` and `acl add`"
	for _, t := range targets {
		for _, u := range t.Units {
			if u.VolumeId != uint64(id) {
				continue
			}
			if !nqn.Is(t.Name) && r.Via == NVMe {
				cure = fmt.Sprintf("it is a unit of the iSCSI target %s: use --via iscsi", t.Name)
				continue
			} else if nqn.Is(t.Name) && r.Via != NVMe {
				cure = fmt.Sprintf("it is a namespace of the NVMe subsystem %s, for which QEMU has no client: choose another --via", t.Name)
				continue
			}
			cure = fmt.Sprintf("the target %s does not let the initiator see it: run `curve-nbd acl add`", t.Name)
			for _, a := range t.Access {
				sees := a.AllUnits || slices.Contains(a.Units, u.Number)
				if !sees || initiator != "" && a.Initiator != anybody && !strings.EqualFold(a.Initiator, initiator) {
					continue
				}
				r.Initiator = initiator
				if a.Initiator != anybody {
					r.Initiator = a.Initiator
				}
				r.Target, r.LUN, r.ReadOnly = t.Name, u.Number, r.ReadOnly || u.ReadOnly
				r.BlockSize = cmp.Or(u.LogicalBlockBytes, r.BlockSize)
				r.Mutual = t.GetLogin().GetMutualUser() != ""
				r.chooseUser(t.GetLogin())
				return nil
			}
		}
	}
	return fmt.Errorf("%w: volume %q: %s", backend.ErrNotFound, r.Volume, cure)
}

// chooseUser takes the first CHAP user that the initiator may use.
func (r *Route) chooseUser(login *controlpb.Login) {
	for i, user := range login.GetUsers() {
		owner := ""
		if i < len(login.Initiators) {
			owner = login.Initiators[i]
		}
		if owner == "" && r.Via == NVMe && nqn.Is(user) {
			owner = user
		}
		if owner == "" || r.Initiator == "" || strings.EqualFold(owner, r.Initiator) {
			r.User, r.Initiator = user, cmp.Or(r.Initiator, owner)
			return
		}
	}
}
