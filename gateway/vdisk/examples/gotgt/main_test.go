// gotgt v0.2.2 has data races between the goroutines of a connection.

//go:build !race && !quick

package main

import (
	"context"
	"net"
	"os"
	"os/exec"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/vdisk/internal/qemutest"
	"github.com/opencurve/curve-nbd/testkit/need"
)

func TestMain(m *testing.M) {
	if os.Args[0] == isolated {
		main()
		return
	}
	m.Run()
}

func TestQemuUsesAVolumeThroughGotgt(t *testing.T) {
	need.QEMUWithISCSI(t)
	if err := exec.Command("unshare", "--user", "--net", "true").Run(); err != nil {
		need.Missing(t, "no user and network namespaces: %v", err)
	}
	// The test has the same port on another address. A server that listened on all addresses could not start.
	other, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	portal := inner(other.Addr().(*net.TCPAddr).Port)
	qemutest.Check(t, func(ctx context.Context, dir string) error { return isolate(ctx, dir, qemutest.Volume, portal) },
		"tcp", portal, "iscsi://"+portal+"/"+target+"/0")
}
