package gateway

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// slowReply completes a request as a front end does whose reply takes a millisecond.
func slowReply(h *Handle, began time.Time, r *volume.Request) {
	done := make(waits.Done[volume.Request], 1)
	r.Done = done
	h.Submit(r)
	<-done
	time.Sleep(time.Millisecond)
	h.ObserveCommand(r.Op, began, volume.Now(), r)
}

func TestWaitingForOwnLimitsIsNoLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(t, Options{})
		for _, name := range []string{"a", "b"} {
			_, err := g.CreateVolume(ctx, backend.VolumeSpec{Name: name, Size: mib, QoS: backend.QoS{IOPS: 10, IOPSBurst: 1}})
			must(t, err)
		}
		meter := g.NewMeter()
		var clients sync.WaitGroup
		for _, name := range []string{"a", "b", "v"} {
			h := mustOpen(t, g, name)
			defer h.Release()
			buffers := make(chan struct{}, 10) // The other requests wait for these, before they are submitted.
			for range 40 {
				clients.Go(func() {
					began := volume.Now()
					buffers <- struct{}{}
					r := &volume.Request{Op: backend.OpRead, Len: 4 * kib, Data: make([]byte, 4*kib)}
					if name == "a" { // NBD says when a request has come, and iSCSI does not.
						r.Arrived = began
					}
					slowReply(h, began, r)
					<-buffers
				})
			}
		}
		defer clients.Wait()
		for range 3 {
			time.Sleep(time.Second + 10*time.Millisecond)
			total, volumes := meter.Read()
			if total.P99 < time.Millisecond || total.Slowest > 5*time.Millisecond || len(volumes) != 3 {
				t.Errorf("in all: %+v, of %d volumes", total, len(volumes))
			}
			for _, v := range volumes {
				if limited := v.Name != "v"; v.Throttled != limited || limited && v.Queue < 9 {
					t.Errorf("%+v", v)
				}
			}
		}
	})
}
