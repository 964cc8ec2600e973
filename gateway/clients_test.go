package gateway

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

// fakeLink is a connection that says of itself what a test wants.
type fakeLink struct {
	peer   Peer
	gone   bool
	reason atomic.Pointer[string] // that it was cut off for
}

func (l *fakeLink) Peer() Peer        { return l.peer }
func (l *fakeLink) HungUp() bool      { return l.gone }
func (l *fakeLink) Cut(reason string) { l.reason.Store(&reason) }

// stalledWrite has a client write to a volume that lets 4 bytes a second through.
func stalledWrite(t *testing.T, g *Gateway, link Link) (*Handle, chan error) {
	t.Helper()
	spec := backend.VolumeSpec{Name: "slow", Size: mib, QoS: backend.QoS{BPS: 4, BPSBurst: 4}}
	if _, err := g.CreateVolume(ctx, spec); err != nil {
		t.Fatal(err)
	}
	h := mustOpen(t, g, "slow")
	h.Introduce(link)
	written := make(chan error, 1)
	go func() {
		done := make(waiter, 1)
		r := volume.Request{Op: backend.OpWrite, Len: 4096, Data: make([]byte, 4096), Done: done}
		h.Submit(&r)
		<-done
		written <- r.Err
	}()
	return h, written
}

func TestWhatAClientThatIsGoneWaitsForIsGivenUp(t *testing.T) {
	for name, gone := range map[string]bool{"gone": true, "patient": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGateway(t, Options{})
				link := &fakeLink{gone: gone}
				h, written := stalledWrite(t, g, link)
				time.Sleep(10 * time.Minute) // who waits for long is not gone for long
				g.LookAfterClients()
				time.Sleep(goneTimeout - time.Second)
				g.LookAfterClients()
				if link.reason.Load() != nil {
					t.Error("cut off too early")
				}
				time.Sleep(time.Second)
				g.LookAfterClients()
				if cut := link.reason.Load() != nil; cut != gone {
					t.Errorf("cut off: %v, want %v", cut, gone)
				}
				if !gone {
					time.Sleep(1024 * time.Second)
				}
				if err := <-written; (err != nil) != gone {
					t.Errorf("the write ended with %v", err)
				}
				h.Release()
				if _, err := g.RemoveVolume(ctx, "slow", false); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestDisconnectWaitsUntilTheVolumeIsFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(t, Options{})
		link := &fakeLink{peer: Peer{Address: "10.0.0.9:40000"}}
		h, written := stalledWrite(t, g, link)
		device := &fakeLink{peer: Peer{Address: "kernel", Kernel: true}}
		mapped := mustOpen(t, g, "slow")
		mapped.Introduce(device)

		if _, err := g.RemoveVolume(ctx, "slow", false); !errors.Is(err, backend.ErrBusy) ||
			!strings.Contains(err.Error(), "10.0.0.9:40000") || !strings.Contains(err.Error(), "block device") {
			t.Errorf("remove: %v, want ErrBusy that names who has it open", err)
		}
		for _, stranger := range []string{"10.0.0.9", "2", "kernel"} {
			if _, err := g.Disconnect(ctx, "slow", stranger); !errors.Is(err, backend.ErrNotFound) {
				t.Errorf("disconnect %q: %v, want ErrNotFound", stranger, err)
			}
		}
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := g.Disconnect(short, "slow", "1"); !errors.Is(err, backend.ErrBusy) {
			t.Errorf("disconnect before the handle is back: %v, want ErrBusy", err)
		}
		go func() { // as a front end does
			if err := <-written; err == nil {
				t.Error("the write was not given up")
			}
			time.Sleep(time.Second)
			h.Release()
		}()
		cut, err := g.Disconnect(ctx, "/slow", "10.0.0.9:40000")
		if err != nil || len(cut) != 1 || cut[0].ID != 1 {
			t.Errorf("disconnected %v, %v", cut, err)
		}
		if device.reason.Load() != nil {
			t.Error("a block device was cut off")
		}
		mapped.Release()
		if _, err := g.RemoveVolume(ctx, "slow", false); err != nil {
			t.Error(err)
		}
	})
}

// The counts of clients that have left stay with their export.
func TestCountsOfClientsAddUp(t *testing.T) {
	g := newGateway(t, Options{})
	anchor := mustOpen(t, g, "v")
	defer anchor.Release()
	for range 3 {
		h := mustOpen(t, g, "v")
		h.Introduce(&fakeLink{})
		var tally Tally
		tally.Add(backend.OpWrite, 4096, nil)
		tally.Add(backend.OpRead, 512, errors.New("no"))
		h.Count(&tally)
		if c := g.Status().Exports[0].Clients; len(c) != 1 || c[0].Writes != 1 || c[0].WriteBytes != 4096 || c[0].Reads != 1 {
			t.Errorf("clients %+v", c)
		}
		h.Count(&tally) // is empty
		h.Release()
	}
	if e := g.Status().Exports[0]; len(e.Clients) != 0 || e.Writes != 3 || e.WriteBytes != 3*4096 || e.Errors != 3 {
		t.Errorf("export %+v", e)
	}
}
