package backend

import "net"

// Peer is the RemoteAddr of a connection between servers whose other side has shown a certificate.
type Peer struct {
	net.Addr
	// Role and Name are those in the certificate: see package identity.
	Role, Name string
}

// Grant is the signed word of the MDS that a gateway may use a volume under an epoch. Chunkservers that
// require TLS serve nothing without one. It is "" on one machine, and without TLS.
type Grant string
