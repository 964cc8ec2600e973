package socket

import (
	"net"

	"golang.org/x/sys/unix"
)

// Peer returns the process that has connected to a unix socket, and its user. That process may have given the socket to
// another one since. pid is 0 if it is in another PID namespace. known is false for any other kind of connection.
func Peer(conn net.Conn) (pid, uid int, known bool) {
	local, isUnix := conn.(*net.UnixConn)
	if !isUnix {
		return 0, 0, false
	}
	if raw, err := local.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // the peer of a closed connection stays unknown
			if cred, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				pid, uid, known = int(cred.Pid), int(cred.Uid), true
			}
		})
	}
	return pid, uid, known
}
