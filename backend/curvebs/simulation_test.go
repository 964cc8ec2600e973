package curvebs_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/audit"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var seeds = flag.Int("seeds", 100, "how many seeds the simulation runs")

func TestHistoryIsLinearizableThroughFaultsAndTakeOvers(t *testing.T) {
	for seed := range uint64(testkit.Steps(*seeds)) {
		if verdict := simulate(t, seed+1); verdict.Answer != audit.Linearizable || t.Failed() {
			t.Fatalf("seed %d: %v", seed+1, verdict)
		}
	}
}

func TestSimulationFailsWithTheFenceOff(t *testing.T) {
	for seed := range uint64(100) {
		if simulate(t, seed+1, unfenced, forced).Answer == audit.Violated {
			return
		}
	}
	t.Error("no seed has found a violation")
}

// simulate runs three owners, one after the other, while servers fail. Each goes on until it hears that it
// has lost the volume.
func simulate(t *testing.T, seed uint64, options ...option) (verdict audit.Judgement) {
	simulated(t, curvetest.Options{Standby: true, Seed: seed, Release: triedReleases[seed%2]}, func(r *rig) {
		random, history := rand.New(rand.NewPCG(seed, 1)), audit.NewHistory()
		blocks := []int64{0, 1, chunk / block, 2 * chunk / block, int64(1+seed%9) * segment / block}
		r.host("admin").createZeroed(blocks[:2])
		ctx, stop := context.WithCancel(r.Context())
		var loads sync.WaitGroup
		var wall *firewall
		var walls []*firewall
		var last disk
		for owner := range 3 {
			if wall != nil && random.IntN(2) == 0 {
				wall.block(r.MDS...)
			}
			wall = new(firewall)
			walls = append(walls, wall)
			last = r.host(fmt.Sprint(owner), append(options, takingOver, wall.install)...).open("v")
			r.must(last.AwaitClaim(ctx))
			history.Fence(owner * 1000)
			load := audit.Registers{Open: last.device, Clients: 3, First: owner * 1000, Seed: seed, Reads: 0.5, Pause: 150 * time.Millisecond, History: history,
				Blocks: blocks}
			loads.Go(func() {
				if n, err := load.Run(ctx); n > 0 && owner == 2 {
					r.Errorf("seed %d: the last owner has %d errors: %v", seed, n, err)
				}
			})
			for range 3 {
				injectFault(r, random, wall)
			}
		}
		stop()
		last.put(9*segment+chunk, 1)
		for _, w := range walls {
			w.block()
		}
		loads.Wait()
		verdict = history.Check(time.Minute, "")
	})
	return verdict
}

// On a real cluster this runs for a minute, in which you can stop and kill its chunkservers.
func TestOwnerAndReaderHaveOneHistoryThroughLeaderChanges(t *testing.T) {
	tier.SkipQuick(t)
	anywhere(t, func(r *rig) {
		blocks, history := []int64{0, chunk / block, 2 * chunk / block, 3 * chunk / block}, audit.NewHistory()
		owner := r.host("a").newDisk()
		ctx, stop := context.WithTimeout(r.Context(), time.Minute)
		defer stop()
		var loads sync.WaitGroup
		for i, d := range []disk{owner, r.host("b").follow("v")} {
			load := audit.Registers{Open: d.device, Clients: 3, First: i * 1000, Seed: 1, Reads: []float64{0.5, 1}[i], Pause: 50 * time.Millisecond, History: history, Blocks: blocks}
			loads.Go(func() {
				if n, err := load.Run(ctx); n > 0 {
					r.Errorf("%d errors: %v", n, err)
				}
			})
		}
		for s := 0; r.fake != nil && ctx.Err() == nil; s++ {
			r.fake.Isolate(s % curvetest.Chunkservers)
			time.Sleep(2 * election)
		}
		loads.Wait()
		if verdict := history.Check(time.Minute, ""); verdict.Answer != audit.Linearizable {
			r.Error(verdict)
		} else {
			r.Log(verdict)
		}
	})
}

// createZeroed creates the volume v, with zeros that last in some blocks.
func (h *host) createZeroed(blocks []int64) {
	d := h.newDisk()
	defer d.Release()
	for _, b := range blocks {
		h.rig.must(d.do(backend.OpZero, 0, b*block, block))
	}
}

// injectFault breaks something for some seconds, and mends it.
func injectFault(r *rig, random *rand.Rand, wall *firewall) {
	c, s := r.fake, random.IntN(curvetest.Chunkservers)
	pause := func() { time.Sleep(time.Duration(random.IntN(4000)) * time.Millisecond) }
	switch random.IntN(8) {
	case 0:
		c.Kill(s)
		pause()
		c.Restart(s)
	case 1:
		c.Hang(s)
		pause()
		c.Resume(s)
	case 2: // writes arrive long after they were sent again, and when their chunkserver leads again
		stop, deliver := c.DelayWrites(s)
		pause()
		stop()
		c.Lead(random.IntN(curvetest.Chunkservers))
		pause()
		c.Lead(s)
		deliver()
	case 3:
		c.HoldLogs(true)
		pause()
		c.Lead(s)
		c.HoldLogs(false)
	case 4:
		c.FailMDS(random.IntN(2) == 0)
		pause()
		c.Kill(s)
		time.Sleep(5 * time.Second)
		c.Restart(s)
	case 5:
		wall.block(c.Chunkserver(s))
		pause()
		wall.block()
	case 6:
		c.LoseAnswers("IncreaseFileEpoch", 1)
		c.SetOverloaded(s, true)
		pause()
		c.SetOverloaded(s, false)
	case 7:
		c.Isolate(s)
		time.Sleep(election)
	}
	pause()
}

// device is a disk for a load of package audit. It is not opened again once it is lost.
type device struct{ disk }

func (d disk) device(ctx context.Context, _ int) (audit.Device, error) {
	if err := d.ProveOwner(ctx); errors.Is(err, backend.ErrStaleEpoch) {
		<-ctx.Done()
		return nil, err
	}
	return device{d}, nil
}

func (device) Close() error { return nil }

func TestNoWriteOfAFormerOwnerIsSeenAfterATakeOver(t *testing.T) {
	anywhere(t, func(r *rig) {
		if verdict := takeTurns(r, tier.Size(2, 20)); verdict.Answer != audit.Linearizable {
			r.Error(verdict)
		} else {
			r.Log(verdict)
		}
	})
}

func TestTakeOverCheckFailsWithTheFenceOff(t *testing.T) {
	tier.SkipQuick(t)
	anywhere(t, func(r *rig) {
		if verdict := takeTurns(r, 2, unfenced, forced); verdict.Answer != audit.Violated {
			r.Error(verdict)
		}
	})
}

// takeTurns has two gateways take a volume from each other. Each former owner is cut off from the MDS, so that it
// does not hear of the takeover, and goes on writing.
func takeTurns(r *rig, takeOvers int, options ...option) audit.Judgement {
	var walls [2]firewall
	var hosts [2]*host
	for i := range hosts {
		hosts[i] = r.host(fmt.Sprint(i), append(options, takingOver, walls[i].install)...)
	}
	r.host("admin").createZeroed([]int64{0, 1})
	history, stopFormer := audit.NewHistory(), func() {}
	for turn := range takeOvers + 1 {
		walls[turn%2].block()
		d := hosts[turn%2].open("v")
		r.must(d.AwaitClaim(r.Context()))
		history.Fence(turn * 1000)
		ctx, cancel := context.WithCancel(r.Context())
		var load sync.WaitGroup
		load.Go(func() {
			_, _ = audit.Registers{Open: d.device, First: turn * 1000, Seed: 1, Reads: 0.5, Pause: 10 * time.Millisecond, History: history,
				Blocks: []int64{0, 1, chunk / block, 2 * chunk / block, 3 * chunk / block}}.Run(ctx)
		})
		d.put(4*chunk, byte(turn))
		time.Sleep(500 * time.Millisecond)
		walls[(turn+1)%2].block()
		stopFormer()
		stopFormer = func() { cancel(); load.Wait(); d.Release() }
		if turn < takeOvers {
			walls[turn%2].block(r.MDS...)
		}
	}
	stopFormer()
	return history.Check(time.Minute, "")
}
