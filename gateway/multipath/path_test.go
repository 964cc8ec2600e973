package multipath

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/mds"
	"github.com/opencurve/curve-nbd/backend/mds/store"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/gateway"
)

// toldFront reports when it gets and loses the volume.
type toldFront chan bool

func (f toldFront) Activate(context.Context, *gateway.Handle) error { f <- true; return nil }
func (f toldFront) Deactivate(done func())                          { f <- false; done() }
func (toldFront) Offer(bool)                                        {}
func (toldFront) Resized(int64)                                     {}

func TestStandbyGetsTheVolumeWhenItsOwnerHasClosedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		meta, err := mds.New(store.NewMemory(), mds.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer meta.Close()
		v, _ := meta.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 1 << 30, Geometry: backend.DefaultGeometry()})
		var both [2]*Path
		for i := range both {
			g := gateway.New(meta, memory.New(), gateway.Options{Owner: fmt.Sprint(i)})
			defer g.Close(t.Context())
			both[i] = NewPath(Options{Gateway: g, Volume: "v", ID: v.ID, Shared: true, Logger: slog.New(slog.DiscardHandler)})
			defer both[i].Close()
			if _, err := both[i].Open(t.Context()); err != nil || (both[i].Handle() != nil) != (i == 0) {
				t.Fatalf("path %d has the handle %v: %v", i, both[i].Handle(), err)
			}
		}
		ctx, stop := context.WithCancel(t.Context())
		defer synctest.Wait()
		defer stop()
		active := make(toldFront, 8)
		go both[1].Follow(ctx, active)
		if time.Sleep(time.Minute); len(active) > 0 {
			t.Fatal("both paths are active")
		}
		if both[0].Close(); !<-active || both[1].Handle() == nil {
			t.Fatal("the standby has not got the volume")
		}
		if both[1].Lost(); <-active {
			t.Error("it keeps a volume that it has lost")
		}
	})
}
