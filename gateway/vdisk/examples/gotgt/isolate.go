package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// gotgt v0.2.2 always listens on every address. So it runs in a second process, whose network has only its own
// loopback. That process inherits a listener on the chosen address, and relays the connections to gotgt.

// isolated is the name under which the second process is started.
const isolated = "gotgt-isolated"

// isolate listens on address, and runs the second process until ctx ends.
func isolate(ctx context.Context, dir, name, address string) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	defer listener.Close()
	file, err := listener.(*net.TCPListener).File()
	if err != nil {
		return err
	}
	defer file.Close()
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: []string{isolated, dir, name, address}, Stderr: os.Stderr, ExtraFiles: []*os.File{file},
		SysProcAttr: &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET,
			UidMappings: []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}},
			GidMappings: []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}},
			Pdeathsig:   syscall.SIGTERM,
		},
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("gotgt needs user and network namespaces: %w", err)
	}
	context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(syscall.SIGTERM) })
	return cmd.Wait()
}

// inherit brings up the second process's loopback, and returns the listener of the first process.
func inherit() (net.Listener, error) {
	const listenerFD = 3
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(socket)
	request, err := unix.NewIfreq("lo")
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_UP | unix.IFF_LOOPBACK)
	if err := unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, request); err != nil {
		return nil, err
	}
	return net.FileListener(os.NewFile(listenerFD, "listener"))
}

// inner is gotgt's address in the network of the second process.
func inner(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// relay connects the clients of listener to address.
func relay(listener net.Listener, address string) error {
	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		server, err := net.Dial("tcp", address)
		for tries := 0; err != nil && tries < 100; tries++ { // gotgt does not say when it listens
			time.Sleep(50 * time.Millisecond)
			server, err = net.Dial("tcp", address)
		}
		if err != nil {
			return err
		}
		go pass(client, server)
		go pass(server, client)
	}
}

func pass(to, from net.Conn) {
	_, _ = io.Copy(to, from) // either side sees a failure as the end of its connection
	to.Close()
}
