package localuser

import (
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// ProcessAt returns the process that has the other end of a TCP connection. It returns 0 if that is on another machine or
// in another network namespace, or if this process may not look at it.
func ProcessAt(from, to *net.TCPAddr) int {
	return holderOf(socketAt(from, to))
}

// holderOf returns a process that has a socket open, or 0.
func holderOf(inode, uid uint32) int {
	if inode == 0 {
		return 0
	}
	link := fmt.Sprintf("socket:[%d]", inode)
	for _, pid := range numbersIn("/proc") {
		dir := fmt.Sprintf("/proc/%d/fd/", pid)
		var stat unix.Stat_t
		if unix.Stat(dir, &stat) != nil || stat.Uid != uid && stat.Uid != 0 { // a process that has changed its user counts as root's
			continue
		}
		for _, fd := range numbersIn(dir) {
			target, _ := os.Readlink(dir + strconv.Itoa(fd))
			if target == link {
				return pid
			}
		}
	}
	return 0
}

// numbersIn lists the numeric names of a directory. The highest come first, because these are mostly the newest.
func numbersIn(dir string) (numbers []int) {
	f, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer f.Close()
	names, _ := f.Readdirnames(-1) // a process may end meanwhile
	for _, name := range names {
		n, err := strconv.Atoi(name)
		if err == nil {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	slices.Reverse(numbers)
	return numbers
}

// socketAt asks the kernel for its TCP socket that is connected from one address to another, as sock_diag(7) describes.
// The inode is 0 if there is none, or if its process has closed it. The uid then means nothing.
func socketAt(from, to *net.TCPAddr) (inode, uid uint32) {
	const requestSize, replySize, stateAt, uidAt, inodeAt, listening = 56, 72, 1, 64, 68, 10
	family, source, destination := byte(unix.AF_INET), from.IP.To4(), to.IP.To4()
	if source == nil {
		family, source, destination = unix.AF_INET6, from.IP, to.IP
	}
	message := make([]byte, unix.NLMSG_HDRLEN+requestSize)
	binary.NativeEndian.PutUint32(message, uint32(len(message)))
	binary.NativeEndian.PutUint16(message[4:], unix.SOCK_DIAG_BY_FAMILY)
	binary.NativeEndian.PutUint16(message[6:], unix.NLM_F_REQUEST)
	request := message[unix.NLMSG_HDRLEN:]
	request[0], request[1] = family, unix.IPPROTO_TCP
	binary.BigEndian.PutUint16(request[8:], uint16(from.Port))
	binary.BigEndian.PutUint16(request[10:], uint16(to.Port))
	copy(request[12:], source)
	copy(request[28:], destination)
	binary.NativeEndian.PutUint64(request[48:], ^uint64(0)) // no cookie

	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, 0
	}
	defer unix.Close(fd)
	_, _ = unix.Write(fd, message) // the kernel answers during this call, or the read fails
	buffer := make([]byte, 1024)
	n, _ := unix.Read(fd, buffer)
	replies, _ := syscall.ParseNetlinkMessage(buffer[:max(n, 0)])
	if len(replies) == 0 || replies[0].Header.Type != unix.SOCK_DIAG_BY_FAMILY || len(replies[0].Data) < replySize {
		return 0, 0
	}
	reply := replies[0].Data
	if reply[stateAt] == listening { // it has found a listener on the client's port
		return 0, 0
	}
	return binary.NativeEndian.Uint32(reply[inodeAt:]), binary.NativeEndian.Uint32(reply[uidAt:])
}
