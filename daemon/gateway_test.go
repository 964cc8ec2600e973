package daemon

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/store"
)

// A program runs a gateway and imports a volume without flags, signals or output.
func TestGatewayRunsFromAConfigUntilItsContextEnds(t *testing.T) {
	t.Chdir(t.TempDir()) // the path of a socket must be short
	data := bytes.Repeat([]byte("curve..."), 1024)
	if err := os.WriteFile("disk.raw", data, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	g := admin.Gateway{Address: "unix:control.sock", Timeout: time.Minute}
	var exported bytes.Buffer
	var using sync.WaitGroup
	use := func() {
		defer stop()
		_, err := admin.Import(ctx, g, admin.ImportOptions{Source: "disk.raw", Volume: backend.VolumeSpec{Name: "v"}})
		if err == nil {
			_, err = admin.Export(ctx, g, admin.ExportOptions{Volume: "v", To: "-", Stdout: &exported})
		}
		if err != nil {
			t.Error(err)
		}
	}
	err := RunGateway(ctx, GatewayConfig{
		Config:  Config{Log: slog.New(slog.DiscardHandler), Ready: func([]Listener) { using.Go(use) }},
		Control: g.Address, Store: store.Config{Memory: true},
	})
	using.Wait()
	if err != nil || !bytes.Equal(exported.Bytes(), data) {
		t.Errorf("the gateway ended with %v, and exported %d of %d bytes", err, exported.Len(), len(data))
	}
	if endpoint.Listening(g.Address) == nil {
		t.Error("the control socket is still open")
	}
}
