package curvebs_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// firewall cuts a host off from some addresses.
type firewall struct {
	mu      sync.Mutex
	blocked []string
	conns   map[string][]net.Conn
}

func (f *firewall) install(o *curvebs.Options, _ *gateway.Options) {
	f.conns = make(map[string][]net.Conn)
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := virtual.Dial(ctx, address)
		f.mu.Lock()
		blocked := slices.Contains(f.blocked, address)
		if err == nil {
			f.conns[address] = append(f.conns[address], conn)
		}
		f.mu.Unlock()
		if !blocked {
			return conn, err
		}
		if err == nil {
			conn.Close()
		}
		<-ctx.Done()
		return nil, ctx.Err()
	}
}

// block replaces the addresses that are out of reach.
func (f *firewall) block(addresses ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.blocked = addresses
	for _, address := range addresses {
		for _, conn := range f.conns[address] {
			conn.Close()
		}
		delete(f.conns, address)
	}
}

func (h *host) owner() string {
	h.rig.Helper()
	v, err := h.Volume(h.rig.Context(), h.rig.name("v"))
	h.rig.must(err)
	return v.Owner
}

func TestVolumeHasOneOwnerUntilItIsClosed(t *testing.T) {
	anywhere(t, func(r *rig) {
		a, b := r.host("a"), r.host("b")
		d := a.newDisk()
		r.fails(errOf(b.Open(r.Context(), r.name("v"))), backend.ErrBusy, "client 127.0.0.", "--take-over")
		r.fails(errOf(b.RenameVolume(r.Context(), r.name("v"), r.name("w"))), backend.ErrBusy)
		d.put(0, 1) // the attempts have not fenced it
		if a.owner() != "a" || b.owner() == "" {
			r.Errorf("its owner is %q at a, and %q at b", a.owner(), b.owner())
		}
		d.Release()
		if b.owner() != "" {
			r.Errorf("after the close its owner is %q", b.owner())
		}
		b.open("v").has(0, 1)
	})
}

func TestGatewayGetsItsVolumesBackAfterACrash(t *testing.T) {
	anywhere(t, func(r *rig) {
		a := r.host("a")
		a.newDisk().put(0, 1)
		a.create("w")
		a.open("w")
		a.crash()
		a = r.host("a")
		a.open("v").has(0, 1)
		r.must(errOf(a.RemoveVolume(r.Context(), r.name("w"), false)))
	})
}

// fenced checks that the chunkservers alone keep a former owner's write from the 2 that the new owner wrote. The write
// fails once its gateway reaches the MDS again, and learns that there was another writer.
func (r *rig) fenced(old, owner disk, wall *firewall) {
	write := old.putLater(0, 3)
	time.Sleep(2 * time.Second)
	owner.has(0, 2)
	wall.block()
	r.fails(<-write, backend.ErrStaleEpoch)
	owner.has(0, 2)
}

func TestTakeOverFencesAnOwnerThatDoesNotHearOfIt(t *testing.T) {
	anywhere(t, func(r *rig) {
		var wall firewall
		old := r.host("a", wall.install).newDisk()
		old.put(0, 1)
		wall.block(r.MDS...)
		d := r.host("b", takingOver).open("v")
		d.put(0, 2)
		r.fails(old.ProveOwner(r.Context()), backend.ErrStaleEpoch)
		r.fenced(old, d, &wall)
	})
}

func TestOwnerThatHasLostItsVolumeLeavesTheList(t *testing.T) {
	anywhere(t, func(r *rig) {
		a, b := r.host("a"), r.host("b", takingOver)
		a.newDisk().put(0, 1)
		d := b.open("v")
		r.eventually("the loss", func() bool { return a.Status().Exports[0].Lost != "" })
		d.Release()
		r.must(errOf(b.RemoveVolume(r.Context(), r.name("v"), false)))
	})
}

func TestCurvesOwnClientIsRespectedAndReported(t *testing.T) {
	anywhere(t, func(r *rig) {
		h := r.host("a", takingOver)
		h.create("v")
		r.Hold(r.path("v"))
		r.fails(errOf(r.host("b").Open(r.Context(), r.name("v"))), backend.ErrBusy, "127.0.0.1:9000")
		r.Release(r.path("v"))
		d := h.open("v")
		r.Hold(r.path("v"))
		r.eventually("the report", func() bool { return h.troubled("also open at client 127.0.0.1:9000") })
		testkit.ExpectProblem(r, testkit.ProblemsOf(h.cluster.Troubles()), problem.CurveBSShared, r.user+"/v")
		r.Release(r.path("v"))
		r.eventually("the end of the report", func() bool { return !h.troubled("") })
		r.RaiseEpoch(r.path("v"))
		r.eventually("the loss", func() bool { return errors.Is(<-d.putLater(0, 1), backend.ErrStaleEpoch) })
	})
}

func TestVolumeIsFreeFiftySecondsAfterItsOwnerHasFallenSilent(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		var wall firewall
		old := r.host("a", wall.install).newDisk()
		old.put(0, 1)
		b := r.host("b")
		v, err := b.Volume(r.Context(), r.name("v"))
		r.must(err)
		updates, stop := b.Follow(v.ID)
		defer stop()
		wall.block(r.MDS...)
		r.fake.HoldLogs(true)
		old.putLater(0, 2)
		began := time.Now()
		for !(<-updates).Free {
		}
		if waited := time.Since(began); waited < 45*time.Second || waited > 55*time.Second {
			r.Errorf("free after %v", waited)
		}

		// Its write has passed the fence, and is in the log. The next owner must not see it appear later.
		time.AfterFunc(time.Second, func() { r.fake.HoldLogs(false) })
		b.open("v").has(0, 2)
		wall.block()
		r.fails(<-old.putLater(0, 3), backend.ErrStaleEpoch)
	})
}

func TestVolumeThatIsRemovedBehindItsOwnerIsLost(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		var wall firewall
		d := r.host("a", wall.install).newDisk()
		wall.block(r.MDS...)
		time.Sleep(time.Minute)
		r.Remove(r.path("v"))
		other := r.host("b", unfenced).newDisk()
		other.put(segment, 2)
		waiting := d.putLater(0, 1)
		wall.block()
		r.fails(d.Read(r.Context(), make([]byte, block), segment), backend.ErrStaleEpoch)
		r.fails(<-waiting, backend.ErrStaleEpoch)
		other.has(0, 0)
	})
}

func TestTakeOverFromCurvesClientNeedsEveryChunkserverThatMayRun(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		var wall firewall
		old := r.host("a", wall.install).newDisk()
		old.put(0, 1)
		wall.block(r.MDS...)
		r.Hold(r.path("v"))
		r.fake.Hang(2)
		ctx, cancel := context.WithTimeout(r.Context(), 20*time.Second)
		defer cancel()
		r.fails(errOf(r.host("b", takingOver).Open(ctx, r.name("v"))), backend.ErrUnreachable, r.fake.Chunkserver(2), "--curve-force-take-over")

		b := r.host("b", takingOver, forced)
		d := b.open("v")
		d.put(0, 2)
		r.eventually("the report", func() bool { return b.troubled(r.fake.Chunkserver(2)) })
		testkit.ExpectProblem(r, testkit.ProblemsOf(b.cluster.Troubles()), problem.CurveBSFenceGap, r.user+"/v")
		r.fake.Resume(2)
		r.eventually("the end of the report", func() bool { return !b.troubled("") })
		r.fake.Lead(2)
		r.fenced(old, d, &wall)

		r.fake.Hang(0)
		r.Hold(r.path("v"))
		time.AfterFunc(2*time.Minute, func() { r.fake.Kill(0) }) // it learns the epoch when it starts
		r.host("c", takingOver).open("v").has(0, 2)
	})
}

func TestNewMDSDoesNotMakeAVolumeFree(t *testing.T) {
	for _, hang := range []bool{false, true} {
		simulated(t, curvetest.Options{Standby: true}, func(r *rig) {
			d, b := r.host("a").newDisk(), r.host("b")
			d.put(0, 1)
			r.fake.FailMDS(hang)
			began := time.Now()
			d.put(0, 2)
			d.has(chunk, 0)
			if took := time.Since(began); took > 100*time.Millisecond {
				r.Errorf("a known segment took %v without an MDS", took)
			}
			allocating := d.putLater(segment, 3)
			r.fails(errOf(b.Open(r.Context(), r.name("v"))), backend.ErrBusy)
			r.must(<-allocating)
			b.create("w")
			r.fails(errOf(b.RemoveVolume(r.Context(), r.name("w"), false)), backend.ErrBusy, "begun to lead")
		})
	}
}

func TestMDSThatIsNotThereIsNamed(t *testing.T) {
	simulated(t, curvetest.Options{Standby: true}, func(r *rig) {
		connect := func(address string) error {
			ctx, cancel := context.WithTimeout(r.Context(), time.Second)
			defer cancel()
			return errOf(curvebs.Connect(ctx, curvebs.Options{MDS: []string{address}, User: r.user, Dial: virtual.Dial}))
		}
		r.fails(connect(r.MDS[1]), backend.ErrUnreachable, r.MDS[1], "refused")
		r.fails(connect(r.fake.Chunkserver(0)), backend.ErrNotSupported, "no MDS of CurveBS")
		r.fails(connect("10.0.0.1"), backend.ErrInvalid, "HOST:PORT")
		r.fake.FailMDS(true)
		r.fails(connect(r.MDS[0]), backend.ErrUnreachable, "no answer")
	})
}

func TestChangesWhoseAnswerIsLostAreNotReportedAsFailed(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		h := r.host("a")
		h.create("v")
		r.fake.LoseAnswers("RenameFile", 1)
		r.must(errOf(h.RenameVolume(r.Context(), r.name("v"), r.name("w"))))
		r.fake.LoseAnswers("DeleteFile", 1)
		r.must(errOf(h.RemoveVolume(r.Context(), r.name("w"), false)))
		r.fake.LoseAnswers("CreateFile", 1)
		r.fails(errOf(h.CreateVolume(r.Context(), backend.VolumeSpec{Name: r.name("x"), Size: size})), backend.ErrExists, "perhaps by this request")
	})
}

func TestReleaseWithoutEpochsIsWrittenOnlyOnRequest(t *testing.T) {
	simulated(t, curvetest.Options{NoEpochs: true}, func(r *rig) {
		h := r.host("a")
		h.create("v")
		r.fails(errOf(h.Open(r.Context(), r.name("v"))), backend.ErrNotSupported, "no epochs", "--curve-unfenced")
		d := r.host("b", unfenced).open("v")
		d.put(0, 1)
		r.fake.Kill(1)
		d.put(0, 2)
		d.has(segment, 0)
		h.follow("v").has(0, 2)
	})
}

func TestWrongClockIsReportedAndFailsNoWrite(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		h := r.host("a")
		d := h.newDisk()
		r.fake.SetClock(20 * time.Second)
		write := d.putLater(0, 1)
		r.eventually("the report", func() bool { return h.troubled("clock") })
		testkit.ExpectProblem(r, testkit.ProblemsOf(h.cluster.Troubles()), problem.CurveBSRefusal, r.user+"/v")
		_, err := curvebs.Connect(r.Context(), curvebs.Options{MDS: r.MDS, User: r.user, Dial: virtual.Dial})
		r.fails(err, backend.ErrDenied, "clock")
		r.fake.SetClock(10 * time.Second)
		r.must(<-write)
		r.eventually("the end of the report", func() bool { return !h.troubled("") })
	})
}

func TestCommandsWaitForAFailoverOfTheMDSButNotForEver(t *testing.T) {
	simulated(t, curvetest.Options{Standby: true}, func(r *rig) {
		var wall firewall
		h := r.host("a", wall.install)
		list := func() error {
			return backend.WhileMetaAnswers(r.Context(), h.CheckMeta, func(ctx context.Context) error { return errOf(h.List(ctx)) })
		}
		r.fake.FailMDS(false)
		r.must(list())
		r.must(h.CheckMeta(r.Context()))
		wall.block(r.MDS...)
		began := time.Now()
		r.fails(list(), backend.ErrUnreachable)
		if took := time.Since(began); took > curvebs.MDSFailover+3*time.Second {
			r.Errorf("it has failed after %v", took)
		}
	})
}

func TestRenewalInFlightDoesNotKeepAClosedVolumeBusy(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		d := r.host("a").newDisk()
		r.fake.SlowDown("RefreshSession", 500*time.Millisecond)
		time.Sleep(1200 * time.Millisecond)
		d.Release()
		time.Sleep(time.Second)
		r.host("b").open("v")
	})
}
