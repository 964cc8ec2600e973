package admin

import (
	"errors"
	"net"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
)

func TestGatewayIsAbsentOnlyWithoutListenerAndLock(t *testing.T) {
	t.Chdir(t.TempDir())
	want := func(what string, class error) {
		t.Helper()
		if runs, err := (Gateway{Address: "unix:c.sock", Timeout: 50 * time.Millisecond}).Runs(t.Context()); runs || !errors.Is(err, class) {
			t.Errorf("%s: %v, %v", what, runs, err)
		}
	}
	want("one that never ran", nil)
	silent, err := net.ListenUnix("unix", &net.UnixAddr{Name: "c.sock"})
	if err != nil {
		t.Fatal(err)
	}
	want("a slow one", control.ErrUnreachable)
	silent.SetUnlinkOnClose(false)
	silent.Close()
	release, err := endpoint.ShowPresence("c.sock")
	if err != nil {
		t.Fatal(err)
	}
	want("one that starts", control.ErrUnreachable)
	release()
	want("a dead one", nil)
}

func TestRestoreRefusesBesideAnMDSThatStandsStill(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	o := RestoreOptions{MDS: []string{silent.Addr().String()}, Links: func() (*pki.Links, error) { return nil, nil }}
	if err := o.checkNoMDSRuns(t.Context(), "ours", nil); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("beside a silent server: %v", err)
	}
	silent.Close()
	if err := o.checkNoMDSRuns(t.Context(), "ours", nil); err != nil {
		t.Errorf("once it has ended: %v", err)
	}
}
