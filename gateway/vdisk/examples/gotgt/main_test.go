// gotgt v0.2.2 has data races between the goroutines of a connection.

//go:build !race && !quick

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/gateway/vdisk/internal/qemutest"
	"github.com/opencurve/curve-nbd/internal/need"
)

// inNamespace is set for the test's second process.
const inNamespace = "CURVE_VDISK_IN_NAMESPACE"

// gotgt cannot be told to listen on loopback only, so the test runs in a network that has nothing else.
func TestQemuUsesAVolumeThroughGotgt(t *testing.T) {
	need.QEMUWithISCSI(t)
	if os.Getenv(inNamespace) == "" {
		runInNamespace(t)
		return
	}
	if err := raiseLoopback(); err != nil {
		t.Fatal(err)
	}
	const port = 22260
	portal := fmt.Sprintf("127.0.0.1:%d", port)
	qemutest.Check(t, func(ctx context.Context, dir string) error { return serve(ctx, dir, qemutest.Volume, port) },
		"tcp", portal, "iscsi://"+portal+"/"+target+"/0")
}

func runInNamespace(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m")
	cmd.Env = append(os.Environ(), inNamespace+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}},
	}
	if said, err := cmd.CombinedOutput(); cmd.Process == nil {
		need.Missing(t, "no user and network namespaces: %v", errors.Unwrap(err))
	} else if err != nil {
		t.Fatalf("in a user and network namespace: %v\n%s", err, said)
	}
}

func raiseLoopback() error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	request, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_UP | unix.IFF_LOOPBACK)
	return unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, request)
}
