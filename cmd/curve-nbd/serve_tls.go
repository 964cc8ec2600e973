package main

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/nbd"
)

// Values of --nbd-tls. Without one, clients from the network must encrypt, and those of this
// machine need no certificates.
const (
	tlsOff     = "off"
	tlsOn      = "on"
	tlsRequire = "require"
)

const openNBDWarning = "NBD is open to the network: without --nbd-tls require, whoever reaches it can use every volume"

func tlsFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "nbd-tls", Usage: "let NBD clients encrypt (on), make them (require), or neither: `off|on|require`",
			DefaultText: "require, off for unix sockets and loopback", EnvVars: cmdline.Env("nbd-tls"),
			Action: func(_ *cli.Context, mode string) error { return checkTLSMode(mode) },
		},
		tlsDirFlag(),
		tlsNamesFlag(),
	}
}

func tlsNamesFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "tls-names", Usage: "NBD clients reach the gateway as `HOST`,... too", EnvVars: cmdline.Env("tls-names")}
}

func tlsDirFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "tls-dir", Usage: "certificates are in `DIR`, and are made there", Value: identity.DefaultDir(), EnvVars: cmdline.Env("tls-dir"),
		DefaultText: "of root /etc/curve/tls, of others ~/.config/curve-nbd/tls",
	}
}

func checkTLSMode(mode string) error {
	if !slices.Contains([]string{"", tlsOff, tlsOn, tlsRequire}, mode) {
		return fmt.Errorf("%w: --nbd-tls %q: use %s, %s or %s", backend.ErrInvalid, mode, tlsOff, tlsOn, tlsRequire)
	}
	return nil
}

// tlsFor says how clients of an address are to encrypt.
func tlsFor(mode string, on net.Addr) (offered, required bool) {
	switch mode {
	case tlsOff:
		return false, false
	case tlsOn:
		return true, false
	case tlsRequire:
		return true, true
	}
	return !isLoopback(on), !isLoopback(on)
}

// secure has the clients of NBD listeners encrypt, as the flags say. Certificates are only looked
// for if some need them.
func (d *frontEnds) secure(listeners []net.Listener) error {
	mode := d.ctx.String("nbd-tls")
	if err := checkTLSMode(mode); err != nil { // again: the configuration file is read after the flag's Action
		return err
	}
	var addresses []net.Addr
	for _, l := range listeners {
		if offered, _ := tlsFor(mode, l.Addr()); offered {
			addresses = append(addresses, l.Addr())
		}
		if _, required := tlsFor(mode, l.Addr()); !required && !isLoopback(l.Addr()) {
			d.log.Warn(openNBDWarning, "address", l.Addr().String())
			d.gw.AddOpenNBD(l.Addr().String())
		}
	}
	if len(addresses) == 0 {
		return nil
	}
	source, err := openCertificates(d.ctx, addresses, d.links(), d.log)
	if err != nil {
		return err
	}
	d.certificates.Store(source)
	d.followCertificates(source.Follow)
	for i, l := range listeners {
		if offered, required := tlsFor(mode, l.Addr()); offered {
			listeners[i] = nbd.WithTLS(l, nbd.Encryption{TLS: source.ForClients(), Check: source.CheckClient, Access: d.access.rules, Required: required})
			d.log.Info("NBD clients may encrypt", "address", l.Addr().String(), "must", required, "certificates", d.ctx.String("tls-dir"))
		}
	}
	return nil
}

// openCertificates reads, or makes, the certificates for NBD listeners on these addresses.
func openCertificates(ctx *cli.Context, addresses []net.Addr, cluster *identity.Links, log *slog.Logger) (*identity.Source, error) {
	dir, names := ctx.String("tls-dir"), ctx.StringSlice("tls-names")
	_, unfounded := identity.Found(dir)
	source, err := identity.Open(dir, identity.Options{
		Role: identity.Gateway, Name: certificateName(hostName()), Logger: log, Cluster: cluster,
		Hosts: func() []string { return hostsOf(addresses, names) },
	})
	if err != nil {
		return nil, fmt.Errorf("certificates for NBD clients: %w (--tls-dir, or --nbd-tls off)", cmp.Or(unfounded, err))
	}
	return source, nil
}

// checkCertificates returns the error that secure would, without listening on the NBD addresses.
func checkCertificates(ctx *cli.Context, nbdOn []string, log *slog.Logger) error {
	mode := ctx.String("nbd-tls")
	if err := checkTLSMode(mode); err != nil {
		return err
	}
	var addresses []net.Addr
	for _, text := range nbdOn {
		var on net.Addr = &net.UnixAddr{}
		if where, isTCP := strings.CutPrefix(text, "tcp:"); isTCP {
			tcp, err := net.ResolveTCPAddr("tcp", where)
			if err != nil {
				return fmt.Errorf("%w: --nbd-listen: %w", backend.ErrInvalid, err)
			}
			if on = tcp; tcp.IP == nil {
				tcp.IP = net.IPv6unspecified
			}
		}
		if offered, _ := tlsFor(mode, on); offered {
			addresses = append(addresses, on)
		}
	}
	if len(addresses) == 0 {
		return nil
	}
	_, err := openCertificates(ctx, addresses, nil, log)
	return err
}

// links are those to the cluster, nil without one or without TLS.
func (d *frontEnds) links() *identity.Links {
	if cluster, ok := ownCluster(d.store); ok {
		return cluster.links
	}
	return nil
}

func (d *frontEnds) certificateTroubles() []backend.Trouble {
	if links := d.links(); links != nil { // NBD clients are shown the same certificate
		return links.Troubles(time.Now())
	}
	return d.certificates.Load().Troubles(time.Now())
}

// certificateName makes a name for certificates of a host's.
func certificateName(host string) string {
	if identity.CheckName(host) != nil {
		return "server"
	}
	return host
}

// maxHosts bounds a certificate: a machine with containers has hundreds of addresses.
const maxHosts = 64

// hostsOf are the names and addresses by which clients reach listeners: what the user says first.
func hostsOf(listeners []net.Addr, names []string) []string {
	hosts := append(slices.Clone(names), "localhost", "127.0.0.1", "::1")
	if host, err := os.Hostname(); err == nil && identity.CheckName(host) == nil {
		hosts = append(hosts, host)
	}
	for _, on := range listeners {
		tcp, ok := on.(*net.TCPAddr)
		switch {
		case !ok:
		case tcp.IP.IsUnspecified():
			hosts = append(hosts, ownAddresses()...)
		default:
			hosts = append(hosts, tcp.IP.String())
		}
	}
	slices.Sort(hosts[len(names):])
	return slices.Compact(hosts[:min(len(hosts), maxHosts)])
}

func ownAddresses() (own []string) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}
	for _, a := range all {
		if ip, ok := a.(*net.IPNet); ok && ip.IP.IsGlobalUnicast() {
			own = append(own, ip.IP.String())
		}
	}
	return own
}

// certificateLife is the flag --days, checked.
func certificateLife(ctx *cli.Context) (time.Duration, error) {
	days := ctx.Int("days")
	if longest := int(identity.ClientLife / (24 * time.Hour)); days < 1 || days > longest {
		return 0, usage.Errorf("--days %d: give 1 to %d", days, longest)
	}
	return time.Duration(days) * 24 * time.Hour, nil
}
