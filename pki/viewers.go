package pki

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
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
	m := s.current.Load()
	if m.own.Leaf.VerifyHostname(host) != nil {
		return fmt.Errorf("this gateway is not called %.100q: add that name to --tls-names", host)
	}
	if k := s.opts.Cluster; k != nil {
		if err := k.source.current.Load().checkConnected(peer, Viewer, Admin); err != nil {
			return err
		}
	}
	return m.checkConnected(peer, Viewer, Admin)
}
