package daemon

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/access"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
)

// Values of --nbd-tls. Without one, clients from the network must encrypt, and clients on this
// machine need no certificates.
const (
	tlsOff     = "off"
	tlsOn      = "on"
	tlsRequire = "require"
)

// OpenNBDWarning is for a listener that lets clients from the network in without TLS.
const OpenNBDWarning = "NBD is open to the network: without --nbd-tls require, whoever reaches it can use every volume"

// CheckNBDTLS returns backend.ErrInvalid for an unknown value of GatewayConfig.NBDTLS.
func CheckNBDTLS(mode string) error {
	if !slices.Contains([]string{"", tlsOff, tlsOn, tlsRequire}, mode) {
		return fmt.Errorf("%w: --nbd-tls %q: use %s, %s or %s", backend.ErrInvalid, mode, tlsOff, tlsOn, tlsRequire)
	}
	return nil
}

// tlsFor reports whether a listener offers TLS in this mode, and whether it requires it.
func tlsFor(mode string, on net.Addr) (offered, required bool) {
	switch mode {
	case tlsOff:
		return false, false
	case tlsOn:
		return true, false
	case tlsRequire:
		return true, true
	}
	return !endpoint.IsLoopback(on), !endpoint.IsLoopback(on)
}

// nbdTLS has the certificates for NBD clients, once a listener needs them.
type nbdTLS struct {
	source atomic.Pointer[pki.Source]
	// required has the addresses of the listeners that take no client without TLS.
	required atomic.Pointer[[]string]
}

// secure wraps the listeners that offer TLS in this mode. It calls exposed for each listener that accepts network
// clients without TLS. It reads certificates only if a listener needs them.
func (t *nbdTLS) secure(s *server, mode string, listeners []net.Listener, cluster *pki.Links, rules *access.Rules, exposed func(address string)) error {
	if err := CheckNBDTLS(mode); err != nil {
		return err
	}
	var addresses []net.Addr
	for _, l := range listeners {
		if offered, _ := tlsFor(mode, l.Addr()); offered {
			addresses = append(addresses, l.Addr())
		}
		if _, required := tlsFor(mode, l.Addr()); !required && !endpoint.IsLoopback(l.Addr()) {
			s.log.Warn(OpenNBDWarning, "address", l.Addr().String())
			exposed(l.Addr().String())
		}
	}
	if len(addresses) == 0 {
		return nil
	}
	source, err := s.config.TLS.ForNBD(addresses, cluster, s.log)
	if err != nil {
		return err
	}
	t.source.Store(source)
	s.keepRunning("certificates", source.Follow)
	var secure []string
	defer t.required.Store(&secure)
	for i, l := range listeners {
		if offered, required := tlsFor(mode, l.Addr()); offered {
			listeners[i] = nbd.WithTLS(l, nbd.Encryption{TLS: source.ForClients(), Check: source.CheckClient, Access: rules, Required: required})
			if required {
				secure = append(secure, l.Addr().String())
			}
			s.log.Info("NBD clients may encrypt", "address", l.Addr().String(), "must", required, "certificates", s.config.TLS.Dir)
		}
	}
	return nil
}

// checkCertificates returns the error that nbdTLS.secure would return, without listening on the NBD addresses.
func (c *GatewayConfig) checkCertificates() error {
	if err := CheckNBDTLS(c.NBDTLS); err != nil {
		return err
	}
	var addresses []net.Addr
	for _, text := range c.NBDListen {
		var on net.Addr = &net.UnixAddr{}
		if where, isTCP := strings.CutPrefix(text, "tcp:"); isTCP {
			tcp, err := net.ResolveTCPAddr("tcp", where)
			if err != nil {
				return fmt.Errorf("%w: --nbd-listen: %w", backend.ErrInvalid, err)
			}
			on = tcp
			if tcp.IP == nil {
				tcp.IP = net.IPv6unspecified
			}
		}
		if offered, _ := tlsFor(c.NBDTLS, on); offered {
			addresses = append(addresses, on)
		}
	}
	if len(addresses) == 0 {
		return nil
	}
	_, err := c.TLS.ForNBD(addresses, nil, c.Log)
	return err
}

// troubles reports certificates that expire. cluster may be nil.
func (t *nbdTLS) troubles(cluster *pki.Links, now time.Time) []backend.Trouble {
	if cluster != nil { // NBD clients are shown the same certificate
		return cluster.Troubles(now)
	}
	return t.source.Load().Troubles(now)
}
