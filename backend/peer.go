package backend

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
	"net"
)

// Peer is the RemoteAddr of a connection between servers whose other side has shown a certificate.
type Peer struct {
	net.Addr
	// Role and Name are those in the certificate: see package pki.
	Role, Name string
	// UUID identifies the data directory whose key the peer has proved to hold. It is "" unless the peer is a
	// chunkserver with such a key.
	UUID string
}

// UUIDOf returns the UUID of the chunkserver data directory with this key. The UUID is a hash of the key, so it is all
// that is needed to check a proof of the key.
func UUIDOf(key ed25519.PublicKey) string {
	u := sha256.Sum256(key)
	u[6], u[8] = u[6]&0x0f|0x80, u[8]&0x3f|0x80 // RFC 9562, B.2: version 8
	return fmt.Sprintf("%x-%x-%x-%x-%x", u[:4], u[4:6], u[6:8], u[8:10], u[10:16])
}

// HasKey reports whether a UUID was made by UUIDOf. Older directories have a random UUID, of version 4.
func HasKey(uuid string) bool { return len(uuid) == 36 && uuid[14] == '8' }

// CheckChunkserver fails if the other side of a connection is not the chunkserver with this UUID. Without TLS, or for a
// UUID without a key, it cannot check that, and returns nil.
func CheckChunkserver(remote net.Addr, uuid string) error {
	if p, _ := remote.(Peer); p.Role != "" && HasKey(uuid) && p.UUID != uuid {
		return fmt.Errorf("%s %s at %v does not have the data directory %s", p.Role, p.Name, p.Addr, uuid)
	}
	return nil
}

type dialFunc = func(ctx context.Context, address string) (net.Conn, error)

// DialChunkserver returns dial with CheckChunkserver. uuid is called for each connection.
func DialChunkserver(dial dialFunc, uuid func() string) dialFunc {
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		if err := CheckChunkserver(conn.RemoteAddr(), uuid()); err != nil {
			conn.Close()
			return nil, err
		}
		return conn, nil
	}
}

// Grant is a statement, signed by the MDS, that a gateway may use a volume under an epoch. Chunkservers that require
// TLS serve nothing without one. It is "" on one machine, and without TLS.
type Grant string
