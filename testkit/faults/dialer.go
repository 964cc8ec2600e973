package faults

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"net"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// dialer says whose process is at the other end of an accepted connection.
func (n *Network) dialer(c net.Conn) string {
	remote, ok := c.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return Anyone
	}
	// A look at all descriptors is costly. If each connection took one, those that are dialled again
	// meanwhile would keep a busy machine from ever catching up.
	n.sockets.mu.Lock()
	defer n.sockets.mu.Unlock()
	socket := socketOf(remote, c.LocalAddr().(*net.TCPAddr))
	if socket != "" && socket != closedSocket && n.sockets.holders[socket] == "" {
		n.mu.Lock()
		parties := maps.Clone(n.parties)
		n.mu.Unlock()
		n.sockets.holders = holders(parties)
	}
	return cmp.Or(n.sockets.holders[socket], Anyone)
}

// closedSocket is one that no process has any more.
const closedSocket = "socket:[0]"

// knownSockets has the result of the last call of holders.
type knownSockets struct {
	mu      sync.Mutex
	holders map[string]string
}

// socketOf returns the socket that has dialed a connection, spelled as in /proc/PID/fd; "" if it is gone. It
// asks by sock_diag(7). To read /proc/net/tcp takes so long on a busy machine that servers give up, and dial
// again and again.
func socketOf(from, to *net.TCPAddr) string {
	type request struct { // inet_diag_req_v2
		Header                 unix.NlMsghdr
		Family, Protocol, _, _ uint8
		States                 uint32
		FromPort, ToPort       [2]byte
		From, To               [16]byte
		Interface              uint32
		Cookie                 [2]uint32
	}
	const all, inodeAt = ^uint32(0), unix.NLMSG_HDRLEN + 68 // in inet_diag_msg
	r := request{Family: unix.AF_INET, Protocol: unix.IPPROTO_TCP, States: all, Cookie: [2]uint32{all, all}}
	r.Header = unix.NlMsghdr{Len: uint32(binary.Size(r)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	binary.BigEndian.PutUint16(r.FromPort[:], uint16(from.Port))
	binary.BigEndian.PutUint16(r.ToPort[:], uint16(to.Port))
	copy(r.From[:], from.IP.To4())
	copy(r.To[:], to.IP.To4())

	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return ""
	}
	kernel := os.NewFile(uintptr(fd), "sock_diag")
	defer kernel.Close()
	if binary.Write(kernel, binary.NativeEndian, r) != nil {
		return ""
	}
	answer := make([]byte, 1024)
	if _, err := kernel.Read(answer); err != nil || binary.NativeEndian.Uint16(answer[4:]) != unix.SOCK_DIAG_BY_FAMILY {
		return ""
	}
	return fmt.Sprintf("socket:[%d]", binary.NativeEndian.Uint32(answer[inodeAt:]))
}

// holders says which party has which socket. parties are by process.
func holders(parties map[int]string) map[string]string {
	found := map[string]string{}
	for pid, name := range parties {
		dir := fmt.Sprintf("/proc/%d/fd", pid)
		open, err := os.ReadDir(dir)
		if err != nil {
			continue // it ended
		}
		for _, fd := range open {
			if to, err := os.Readlink(dir + "/" + fd.Name()); err == nil && strings.HasPrefix(to, "socket:") {
				found[to] = name
			}
		}
	}
	return found
}
