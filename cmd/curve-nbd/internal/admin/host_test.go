package admin

import (
	"net"
	"path/filepath"
	"testing"
)

func TestSlowGatewayCountsAsRunning(t *testing.T) {
	path := filepath.Join(t.TempDir(), "c.sock")
	silent, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		t.Fatal(err)
	}
	if !isRunning(t.Context(), "unix:"+path) {
		t.Error("map would start a second gateway beside a slow one")
	}
	silent.SetUnlinkOnClose(false)
	silent.Close()
	if isRunning(t.Context(), "unix:"+path) {
		t.Error("the socket file of a dead gateway keeps map from starting a new one")
	}
}
