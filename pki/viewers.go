package pki

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
)

// ForViewers returns the TLS configuration for the web page of a gateway. A client without a certificate gets a
// connection too, so that it can be told what it needs. Call CheckViewer for each request.
func (s *Source) ForViewers() *tls.Config {
	config := s.current.Load().serverConfig(tls.VersionTLS12, nil)
	config.ClientAuth, config.VerifyConnection, config.Time = tls.VerifyClientCertIfGiven, nil, s.current.Load().timeForClients
	return config
}

// CheckViewer returns an error unless a client that ForViewers has verified may see the page under a host name.
func (s *Source) CheckViewer(peer *x509.Certificate, host string) error {
	return s.checkWebClient(peer, host, Viewer, Admin)
}

// CheckCaller is CheckViewer for the API, which also admits tenants. It returns the name in the certificate.
func (s *Source) CheckCaller(peer *x509.Certificate, host string) (Name, error) {
	return nameIn(peer), cmp.Or(s.checkWebClient(peer, host, Viewer, Admin, Tenant), checkExpiry(peer, s.current.Load().timeForClients()))
}

func (s *Source) checkWebClient(peer *x509.Certificate, host string, allowed ...Role) error {
	m := s.current.Load()
	if m.own.Leaf.VerifyHostname(host) != nil {
		return fmt.Errorf("this gateway is not called %.100q: add that name to --tls-names", host)
	}
	if k := s.opts.Cluster; k != nil {
		if err := k.source.current.Load().checkConnected(peer, allowed...); err != nil {
			return err
		}
	}
	return m.checkConnected(peer, allowed...)
}

// ForCalls returns the TLS configuration with which a command calls the API of a gateway. It uses the certificate of a
// tenant, or else that of an admin or a viewer. It returns ErrNoCertificate if the directory has none.
func ForCalls(dir string) (*tls.Config, error) {
	role := Tenant
	if _, _, err := readPair(dir, Tenant); errors.Is(err, ErrNoCertificate) {
		role = Admin
	}
	s, err := Open(dir, Options{Role: role, Name: localAdmin, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, fmt.Errorf("%w: give --tls-dir a directory that `curve-nbd cert server NAME --role admin|viewer|tenant` has made", err)
	}
	return s.current.Load().dialConfig(Gateway), nil
}
