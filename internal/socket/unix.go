package socket

import (
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// sendBuffer is the size of a socket's send buffer: the answer to a large read goes out in one
// system call, without waiting for the client in between.
const sendBuffer = 1 << 20

// GrowSendBuffer sets the send buffer of a unix socket to sendBuffer, five times the default. TCP buffers grow by
// themselves. Without privileges, the system's limit applies.
func GrowSendBuffer(nc net.Conn) {
	unixConn, ok := nc.(*net.UnixConn)
	if !ok {
		return
	}
	raw, err := unixConn.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		if unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, sendBuffer) != nil {
			_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF, sendBuffer)
		}
	})
}

// ReceiveFile reads one byte, and returns the file that has come with it, or nil.
func ReceiveFile(conn net.Conn) (*os.File, error) {
	local, isUnix := conn.(*net.UnixConn)
	if !isUnix {
		_, err := conn.Read(make([]byte, 1))
		return nil, err
	}
	control := make([]byte, unix.CmsgLen(4)) // The kernel closes the descriptors that do not fit.
	_, n, _, _, err := local.ReadMsgUnix(make([]byte, 1), control)
	if err != nil || n == 0 {
		return nil, err
	}
	header, data, _, err := unix.ParseOneSocketControlMessage(control[:n])
	if err != nil {
		return nil, err
	}
	fds, err := unix.ParseUnixRights(&unix.SocketControlMessage{Header: header, Data: data})
	if len(fds) == 0 {
		return nil, err
	}
	return os.NewFile(uintptr(fds[0]), "received"), nil
}
