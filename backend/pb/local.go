package pb

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"io"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/machine"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// Between two processes of one machine, TCP and TLS cost more than the disk. So a client gets a local stream, which has
// neither. Any process can connect to its listener, so it takes its identity from a stream on the network: there the
// server has sent an Offer with two secrets. The local stream has the rights of that stream, and ends with it.
//
//	client: ticket    server: proof    client: one byte, with the descriptor of its shared memory or none
//
// The data connection follows.

// LocalNet connects the processes of one machine.
type LocalNet interface {
	// Site describes where this process runs, and the client's address of a connection. If both ends of the connection
	// get the same result, they can reach each other by Dial.
	Site(client net.Addr) string
	// Listen returns a listener, and its name for Dial.
	Listen() (l net.Listener, name string, err error)
	Dial(ctx context.Context, name string) (net.Conn, error)
}

// UnixNet is the LocalNet of abstract unix sockets. They need no directory, and reach one network namespace.
type UnixNet struct{}

// Site implements LocalNet. The ends of a connection through a proxy or NAT see different addresses of the client, so
// they keep using that connection.
func (UnixNet) Site(client net.Addr) string {
	namespace, err := os.Readlink("/proc/self/ns/net")
	if err != nil || machine.Local() == "" {
		return ""
	}
	return fmt.Sprintf("%s %s %s", machine.Local(), namespace, client)
}

const unixPrefix = "@curve-nbd/"

// Listen implements LocalNet.
func (UnixNet) Listen() (net.Listener, string, error) {
	name := rand.Text()
	l, err := net.Listen("unix", unixPrefix+name)
	return l, name, err
}

// Dial implements LocalNet.
func (UnixNet) Dial(ctx context.Context, name string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", unixPrefix+name)
}

// BeginLocal is the client's side of the handshake. It passes memory only if that is not nil and conn is a unix socket,
// and reports whether it has. The caller bounds the time.
func BeginLocal(conn net.Conn, offer Offer, memory *os.File) (passed bool, _ error) {
	var proof Secret
	if _, err := conn.Write(offer.Ticket[:]); err != nil {
		return false, err
	}
	if _, err := io.ReadFull(conn, proof[:]); err != nil {
		return false, err
	}
	if subtle.ConstantTimeCompare(proof[:], offer.Proof[:]) != 1 {
		return false, fmt.Errorf("%w: another process listens at the chunkserver's local socket", backend.ErrDenied)
	}
	socket.GrowSendBuffer(conn)
	if local, isUnix := conn.(*net.UnixConn); isUnix && memory != nil {
		_, _, err := local.WriteMsgUnix([]byte{0}, unix.UnixRights(int(memory.Fd())), nil)
		return true, err
	}
	_, err := conn.Write([]byte{0})
	return false, err
}

// AcceptLocal is the server's side of the handshake. proofFor returns false for an unknown ticket. memory is nil if the
// client has passed none, and otherwise the caller closes it. The caller bounds the time.
func AcceptLocal(conn net.Conn, proofFor func(ticket Secret) (Secret, bool)) (memory *os.File, _ error) {
	var ticket Secret
	if _, err := io.ReadFull(conn, ticket[:]); err != nil {
		return nil, err
	}
	proof, known := proofFor(ticket)
	if !known {
		return nil, fmt.Errorf("%w: the ticket is of no open stream", backend.ErrDenied)
	}
	if _, err := conn.Write(proof[:]); err != nil {
		return nil, err
	}
	socket.GrowSendBuffer(conn)
	return socket.ReceiveFile(conn)
}
