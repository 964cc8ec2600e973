package admin

import (
	"net"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/operate/topology"
)

func TestASilentServerDoesNotPassForProtected(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	open, silent := Unprotected(t.Context(), topology.Status{Chunkservers: []topology.Chunkserver{{ID: "cs1", Address: l.Addr().String()}}})
	if len(open) > 0 || !slices.Equal(silent, []string{"cs1"}) {
		t.Errorf("open: %v, silent: %v", open, silent)
	}
}
