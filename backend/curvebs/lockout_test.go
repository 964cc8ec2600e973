package curvebs_test

import (
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

// newRecords returns the option with which hosts share records.
func (r *rig) newRecords() option {
	records, err := embedded.OpenMemory(embedded.Options{})
	r.must(err)
	r.Cleanup(func() { _ = records.Close() })
	return func(o *curvebs.Options, g *gateway.Options) {
		o.Records, g.CurveBS = records.Meta(), &gateway.CurveBS{}
	}
}

// settled is longer than Curve's client needs to be listed, and a gateway to see that.
const settled = 3 * time.Second

func TestCurvesClientWritesOnlyWhileNoGatewayOwnsTheVolume(t *testing.T) {
	anywhere(t, func(r *rig) {
		h := r.host("a")
		h.create("v")
		early := r.Open(r.path("v"))
		d := h.open("v")
		d.put(0, 1)
		time.Sleep(settled)
		late := r.Open(r.path("v"))
		late.Refresh()
		for range 2 {
			if early.Put(0, 2) || late.Put(0, 2) {
				r.Fatal("Curve's client has written beside the owner")
			}
			d.has(0, 1)
			d.put(segment, 1)
			time.Sleep(settled)
		}
		d.Release()
		if !late.Put(0, 3) {
			r.Error("Curve's client cannot write after the close")
		}
		late.Close()
	})
}

func TestClientThatOpensBetweenTheTwoRaisesIsFenced(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		h := r.host("a")
		h.create("v")
		r.fake.SlowDown("IncreaseFileEpoch", 100*time.Millisecond)
		opened := make(chan *curvetest.Client)
		time.AfterFunc(150*time.Millisecond, func() { opened <- r.Open(r.path("v")) })
		d, theirs := h.open("v"), <-opened
		if !theirs.Put(0, 2) {
			r.Fatal("the client has missed the moment")
		}
		time.Sleep(time.Second)
		theirs.Refresh()
		time.Sleep(time.Second)
		if theirs.Put(0, 2) {
			r.Error("it still writes")
		}
		d.put(0, 1)
	})
}

func TestWritesWaitBesideAClientThatCannotBeFenced(t *testing.T) {
	anywhere(t, func(r *rig) {
		h, path := r.host("a", asRoot), "/"+r.user
		r.Create(path)
		theirs := r.Open(path)
		theirs.Refresh()
		r.fails(errOf(r.host("b", asRoot, takingOver).Open(r.Context(), path)), backend.ErrBusy, "cannot be fenced", "--curve-force-take-over")
		theirs.Close()
		handle, err := h.Open(r.Context(), path)
		r.must(err)
		theirs.Refresh()
		r.eventually("the report", func() bool { return h.troubled("writes wait here") })
		write := disk{handle, r}.putLater(0, 1)
		time.Sleep(settled)
		if len(write) > 0 {
			r.Error("both have written")
		}
		theirs.Close()
		r.must(<-write)
	})
}

func TestRestartedChunkserverDoesNotLetCurvesClientIn(t *testing.T) {
	for _, down := range []time.Duration{settled, 0} {
		simulated(t, v126, func(r *rig) {
			_, d := ledByFirst(r)
			time.Sleep(settled)
			theirs := r.Open(r.path("v"))
			theirs.Refresh()
			time.Sleep(settled)
			r.fake.Kill(1)
			time.Sleep(down)
			r.fake.Restart(1)
			r.fake.Lead(1)
			if !theirs.Put(0, 2) {
				d.put(0, 3)
				return
			}
			if err := <-d.putLater(0, 3); down > 0 || err == nil {
				r.Errorf("after a restart of %v both have written: %v", down, err)
			}
		})
	}
}

// device attaches a writer that keeps a stamp.
func (h *host) device(stamp attach.Stamp) (*gateway.Handle, error) {
	return h.Attach(h.rig.Context(), attach.Request{Volume: h.rig.name("v"), Policy: attach.Disk, Stamp: stamp})
}

func TestWriterReturnsOnlyIfCurvesClientWasLockedOutMeanwhile(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*rig)
		outdated  bool
	}{
		"nothing":       {func(*rig) {}, false},
		"a restart":     {func(r *rig) { r.fake.Kill(1); r.fake.Restart(1) }, true},
		"a dead server": {func(r *rig) { r.fake.Kill(1) }, false},
		"a disconnect":  {func(r *rig) { r.must(errOf(r.host("b").Free(r.Context(), r.name("v")))) }, true},
	} {
		for _, crashes := range []bool{false, true} {
			simulated(t, v126, func(r *rig) {
				records := r.newRecords()
				h, d := ledByFirst(r, records)
				stamp := d.Attachment().Stamp()
				if crashes {
					h.crash()
				} else {
					h.KeepForSuccessor(r.name("v"))
					h.stop()
				}
				if r.fake.CanWrite(r.path("v")) {
					r.Error("Curve's client can write while the device waits")
				}
				c.meanwhile(r)
				if _, err := r.host("a", records).device(stamp); errors.Is(err, attach.ErrOutdated) != c.outdated || err != nil && !c.outdated {
					r.Errorf("after %s, crash %v: %v", name, crashes, err)
				}
			})
		}
	}
}

func TestOneCommandFreesTheVolumeOfADeadGateway(t *testing.T) {
	anywhere(t, func(r *rig) {
		h, other := r.host("a"), r.host("b")
		free := func() (bool, error) { return other.Free(r.Context(), r.name("v")) }
		d := h.newDisk()
		d.put(0, 1)
		r.fails(errOf(free()), backend.ErrBusy, "runs")
		d.put(0, 1)
		h.crash()
		if r.Open(r.path("v")).Put(0, 2) {
			r.Fatal("the crash has ended the lockout")
		}
		freed, err := free()
		theirs := r.Open(r.path("v"))
		if !freed || err != nil || !theirs.Put(0, 2) || other.owner() != "" {
			r.Fatalf("freed: %v, %v", freed, err)
		}
		if freed, err := free(); freed || err != nil || !theirs.Put(0, 3) {
			r.Errorf("a second command has disturbed Curve's client: %v, %v", freed, err)
		}
	})
}

// The silent chunkserver stays in its copysets, and leads again before the new owner reaches it.
func TestTakeOverPassesASilentChunkserverAndKeepsItsLateWritesOut(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		records := r.newRecords()
		h, old := ledByFirst(r, records)
		old.put(4*chunk, 1)
		stop, deliver := r.fake.DelayWrites(0)
		old.putLater(0, 2)
		old.putLater(4*chunk, 2)
		time.Sleep(10 * time.Millisecond)
		h.crash()
		stop()
		r.fake.Lead(1)

		var wall firewall
		b, began := r.host("b", records, takingOver, wall.install), time.Now()
		wall.block(r.fake.Chunkserver(0))
		d := b.open("v")
		d.put(0, 3)
		d.has(4*chunk, 1)
		if took := time.Since(began); took < 5*time.Second || took > 8*time.Second {
			r.Errorf("the takeover took %v", took)
		}
		r.fake.Lead(0)
		deliver()
		wall.block()
		d.has(0, 3)
		d.has(4*chunk, 1)
		if r.HasSnapshot(r.path("v")) {
			r.Error("a snapshot is left")
		}
	})
}

func TestLimitsAreKeptInTheRecords(t *testing.T) {
	anywhere(t, func(r *rig) {
		records := r.newRecords()
		h := r.host("a", records)
		d := h.newDisk()
		d.put(0, 1)
		r.must(h.pin("v@s"))
		r.must(errOf(r.host("b", records).SetQoS(r.Context(), r.name("v"), backend.QoS{IOPS: 10, IOPSBurst: 1})))
		time.Sleep(settled)
		for name, d := range map[string]disk{"the volume": d, "its snapshot": r.host("c", records).follow("v@s")} {
			began := time.Now()
			for range 12 {
				d.has(0, 1)
			}
			if took := time.Since(began); took < time.Second {
				r.Errorf("12 reads of %s at 10 a second took %v", name, took)
			}
		}
	})
}
