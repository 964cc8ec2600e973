package mirror

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/lazyimport"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

// connect reaches one gateway of the other site.
func (s *Service) connect(ctx context.Context, p pairing.Peer, gateway string) (*caller, error) {
	conn, err := s.dial(ctx, p, gateway)
	if err != nil {
		return nil, explain(gateway, err)
	}
	return newCaller(ctx, conn, gateway), nil
}

const noPeer = "this site has no address of the other one: give it with `volume mirror set --to`, or end the mirror with `volume mirror rm`"

// dial connects to a gateway, and runs the NBD handshake up to the option that turns the connection into a link.
func (s *Service) dial(ctx context.Context, p pairing.Peer, gateway string) (_ io.ReadWriteCloser, err error) {
	ctx, cancel := context.WithTimeout(ctx, silence)
	defer cancel()
	t, err := client.ParseURI(gateway)
	if err != nil {
		return nil, err
	}
	conn, err := s.Dial(ctx, t.Network, t.Address)
	if err != nil {
		return nil, err
	}
	h, err := client.Greet(ctx, conn, uint32(client.FixedNewstyle|client.NoZeroes))
	if err == nil && t.Encrypted {
		err = encrypt(ctx, h, t, p)
	}
	if err == nil {
		err = h.Option(ctx, nbd.OptMirror, nil, nil)
	}
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	return struct {
		io.Reader
		io.Writer
		io.Closer
	}{h.Rest(), h.NetConn(), conn}, nil
}

func encrypt(ctx context.Context, h *client.Handshake, t client.Target, p pairing.Peer) error {
	if storekey.IsSealed(p.Key) { // not a refusal, so that the mirror resumes by itself when the store key is back
		return storekey.Missing("the key of the mirror", "repeat `volume mirror set --to`")
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), DynamicRecordSizingDisabled: true}
	own, err := tls.X509KeyPair([]byte(p.Certificate), []byte(p.Key))
	if err != nil || !config.RootCAs.AppendCertsFromPEM([]byte(p.Authority)) {
		return refuse(backend.ErrInvalid, "the certificates are unusable (%v): %s", cmp.Or(err, errors.New("no authority")), certificateCure)
	}
	config.Certificates = []tls.Certificate{own}
	config.ServerName, _, _ = net.SplitHostPort(t.Address)
	return h.StartTLS(ctx, config)
}

const certificateCure = "get a certificate with `cert client` at the other site, and name its directory in `volume mirror set --to nbds://HOST/VOLUME?tls-certificates=DIR`"

// explain adds advice to the error of a handshake, and wraps the error class that selects the exit code.
func explain(gateway string, err error) error {
	option, refused := errors.AsType[*client.OptionError](err)
	op, _ := errors.AsType[*net.OpError](err)
	switch {
	case isRefusal(err), errors.Is(err, storekey.ErrMissing):
		return err
	case refused && option.Option == client.OptStartTLS:
		return refuse(backend.ErrInvalid, "%s offers no TLS: start that gateway with --nbd-tls require", gateway)
	case refused && option.Reply == client.RepErrUnsup:
		return refuse(backend.ErrNotSupported, "%s takes no mirrors: it must be a gateway of curve-nbd, so check the address, or upgrade it", gateway)
	case refused && option.Reply == client.RepErrTLSReqd:
		return refuse(backend.ErrDenied, "%s takes mirrors only over TLS: %s", gateway, certificateCure)
	case errors.As(err, new(x509.HostnameError)):
		return refuse(backend.ErrDenied, "%s: %v: use a name or an address that its certificate has", gateway, err)
	case errors.As(err, new(*tls.CertificateVerificationError)), op != nil && op.Op == "remote error": // a TLS alert
		return refuse(backend.ErrDenied, "%s and this site do not trust each other (%v): %s", gateway, err, certificateCure)
	}
	return fmt.Errorf("the other site at %s is %w: %v; its gateway must run, and listen there with --nbd-listen", gateway, backend.ErrUnreachable, err)
}

// peerOf parses the URIs that a user has given for some volumes. The path of a URI is the name of a single volume at the
// other site or, if it is empty or ends with a slash, a directory for all the volumes.
func (s *Service) peerOf(uris, volumes []string) (p pairing.Peer, _ error) {
	for _, uri := range uris {
		t, err := lazyimport.ParseURI(uri)
		if err != nil {
			return p, err
		}
		var names []string
		for _, v := range volumes {
			names = append(names, t.Export+v)
		}
		if t.Export != "" && !strings.HasSuffix(t.Export, "/") {
			names = []string{t.Export}
		}
		if len(names) != len(volumes) || p.Names != nil && !slices.Equal(names, p.Names) {
			return p, fmt.Errorf("%w: each --to must have the same path, which for several volumes is empty or a directory that ends with /", backend.ErrInvalid)
		}
		t.Export, t.Certificates = "", ""
		if lazyimport.IsLocal(t) {
			p.Host = s.Host
		}
		p.Host = cmp.Or(p.Host, s.Group)
		p.Gateways, p.Names = append(p.Gateways, lazyimport.URI(t)), names
	}
	return p, nil
}
