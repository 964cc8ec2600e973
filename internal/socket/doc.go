// Package socket reads and writes the connections between the processes of a cluster, with few system calls and few
// wake-ups.
//
// A Conn writes many buffers together, with or without TLS. It can also write without waiting for the peer. So the
// goroutine that has a message sends it, and wakes a writer only if the socket is full.
//
// Split lets two protocols share a port. Seal and Shutdown also serve the gateway's own listeners.
//
// Accept is the accept loop of all servers, and Peer identifies the client of a unix socket.
package socket

import "net"

// Conn is a connection for one reader and one writer at a time.
type Conn interface {
	net.Conn
	// Peek returns the first n bytes, which Read returns again.
	Peek(n int) ([]byte, error)
	// WriteBuffers writes what WriteNow has left, then v. It may change v, but not the bytes.
	WriteBuffers(v [][]byte) error
	// WriteNow is WriteBuffers without waiting. It copies what the socket does not take, and returns
	// false. Then WriteBuffers must follow, which also reports any error.
	WriteNow(v [][]byte) (all bool)
}

// Of returns c as a Conn. Do not use c afterwards.
func Of(c net.Conn) Conn {
	if already, ok := c.(Conn); ok {
		return already
	}
	return newPlain(c)
}
