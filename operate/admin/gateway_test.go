package admin

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// oldGateway answers as version 0.4.0 does.
type oldGateway struct {
	controlpb.UnimplementedControlServer
}

func (oldGateway) ListDevices(context.Context, *controlpb.ListDevicesRequest) (*controlpb.DeviceList, error) {
	return &controlpb.DeviceList{}, nil
}

func TestGatewayFromBeforeTheLastReleaseGetsNoRequest(t *testing.T) {
	path := filepath.Join(t.TempDir(), "c")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	controlpb.RegisterControlServer(server, oldGateway{})
	go server.Serve(l)
	defer server.Stop()
	err = Gateway{Address: "unix:" + path, Timeout: time.Minute}.Ask(t.Context(), func(context.Context, *control.Client) error { return nil })
	if !errors.Is(err, backend.ErrNotSupported) {
		t.Errorf("got %v, want a refusal", err)
	}
}
