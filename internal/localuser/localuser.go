// Package localuser asks the kernel which user of this machine has the other end of a connection, and admits only root,
// the user of this process and the members of given groups. A peer that cannot be identified is refused.
package localuser

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

var errUnknown = errors.New("the kernel does not say which user of this machine has connected: " +
	"connect from the gateway's network namespace, on a kernel with the module tcp_diag, or use a certificate")

// Admit returns an error unless the peer of a unix or TCP connection is root, the user of this process, or a member of one
// of the groups. The error names the user, and ends with cure.
func Admit(conn net.Conn, groups []int, cure string) error {
	uid, held, err := identify(conn)
	if err != nil {
		return err
	}
	if uid == 0 || uid == os.Geteuid() {
		return nil
	}
	name := fmt.Sprint("with uid ", uid)
	var listed []string
	account, err := user.LookupId(strconv.Itoa(uid))
	if err == nil {
		name = fmt.Sprintf("%s (uid %d)", account.Username, uid)
		listed, _ = account.GroupIds() // without /etc/group, the groups of the process remain
	}
	held = sync.OnceValue(held) // it may search all processes
	for _, gid := range groups {
		if slices.Contains(listed, strconv.Itoa(gid)) || slices.Contains(held(), gid) {
			return nil
		}
	}
	return fmt.Errorf("the user %s is neither root, nor the gateway's user, nor in a group that the gateway admits: %s", name, cure)
}

// identify returns the user of a peer, and a function that finds the groups of its process.
func identify(conn net.Conn) (uid int, groups func() []int, err error) {
	local, isUnix := conn.(*net.UnixConn)
	if isUnix {
		uid, held, err := credentials(local)
		return uid, func() []int { return held }, err
	}
	from, isTCP := conn.RemoteAddr().(*net.TCPAddr)
	if !isTCP {
		return 0, nil, errUnknown
	}
	inode, owner := socketAt(from, conn.LocalAddr().(*net.TCPAddr))
	if inode == 0 {
		return 0, nil, errUnknown
	}
	return int(owner), func() []int { return groupsOf(holderOf(inode, owner), owner) }, nil
}

// credentials returns the user and the groups that the peer of a unix socket had when it connected.
func credentials(conn *net.UnixConn) (uid int, groups []int, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, nil, err
	}
	var peer *unix.Ucred
	further := make([]uint32, 1024)
	size := uint32(4 * len(further))
	closed := raw.Control(func(fd uintptr) {
		peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_PEERGROUPS, uintptr(unsafe.Pointer(&further[0])), uintptr(unsafe.Pointer(&size)), 0)
		if errno != 0 {
			size = 0
		}
	})
	if closed != nil || err != nil {
		return 0, nil, errUnknown
	}
	for _, gid := range append(further[:size/4], peer.Gid) {
		groups = append(groups, int(gid))
	}
	return int(peer.Uid), groups, nil
}

// groupsOf returns the real and the supplementary groups of a process that runs as uid alone. A user can leave a socket to
// a set-user-ID or set-group-ID program, whose rights must not count.
func groupsOf(pid int, uid uint32) (groups []int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // a process that has ended has no groups
	if !strings.Contains(string(status), fmt.Sprintf("\nUid:\t%d\t%[1]d\t%[1]d\t%[1]d\n", uid)) {
		return nil
	}
	for line := range strings.Lines(string(status)) {
		key, values, _ := strings.Cut(line, ":\t")
		if key == "Gid" {
			values, _, _ = strings.Cut(values, "\t")
		} else if key != "Groups" {
			continue
		}
		for value := range strings.FieldsSeq(values) {
			gid, err := strconv.Atoi(value)
			if err == nil {
				groups = append(groups, gid)
			}
		}
	}
	return groups
}
