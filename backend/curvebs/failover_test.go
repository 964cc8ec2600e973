package curvebs_test

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

// election is how long the test server takes to elect a leader.
const election = 2 * time.Second

// A new volume has the epoch 1, and each open or raise adds two.
const firstOpen, perRaise = 3, 2

// ledByFirst returns a disk with one block written, all of whose copysets the first chunkserver leads.
func ledByFirst(r *rig, options ...option) (*host, disk) {
	r.fake.Lead(0)
	h := r.host("a", options...)
	d := h.newDisk()
	d.put(0, 1)
	return h, d
}

func (r *rig) epoch() backend.Epoch {
	r.Helper()
	v, err := r.host("observer").Volume(r.Context(), r.name("v"))
	r.must(err)
	return v.Epoch
}

func TestFailoverTakesAsLongAsTheElection(t *testing.T) {
	for name, c := range map[string]struct {
		fail, mend func(*curvetest.Cluster, int)
	}{
		"killed": {(*curvetest.Cluster).Kill, (*curvetest.Cluster).Restart},
		"hung":   {(*curvetest.Cluster).Hang, (*curvetest.Cluster).Resume},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, curvetest.Options{}, func(r *rig) {
				_, d := ledByFirst(r)
				c.fail(r.fake, 0)
				began := time.Now()
				d.put(0, 2)
				d.put(0, 3)
				if took := time.Since(began); took > election+150*time.Millisecond {
					r.Errorf("two writes took %v", took)
				}
				time.Sleep(time.Minute)
				c.mend(r.fake, 0)
				time.Sleep(time.Second)
				r.fake.Lead(0)
				d.has(0, 3)
				d.put(0, 4)
				if epoch := r.epoch(); epoch != firstOpen+perRaise {
					r.Errorf("epoch %d, want that of one raise", epoch)
				}
			})
		})
	}
}

// A second copy of each write would add to the load that has made the cluster slow.
func TestSlowClusterGetsEachWriteOnce(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		_, d := ledByFirst(r)
		before := r.fake.LogEntries()
		r.fake.HoldLogs(true)
		var writes []<-chan error
		for i := range int64(20) {
			writes = append(writes, d.putLater(i*block, 2))
			time.Sleep(time.Second)
		}
		r.fake.HoldLogs(false)
		for _, done := range writes {
			r.must(<-done)
		}
		if entries, epoch := r.fake.LogEntries()-before, r.epoch(); entries != len(writes) || epoch != firstOpen {
			r.Errorf("%d writes have made %d log entries, and the epoch has risen to %d", len(writes), entries, epoch)
		}
	})
}

// A firewall that has forgotten a connection drops its packets, while the server goes on leading.
func TestSilentConnectionIsReplacedWithinSeconds(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		_, d := ledByFirst(r)
		for name, request := range map[string]func(){"read": func() { d.has(0, 1) }, "write": func() { d.put(0, 1) }} {
			r.fake.Blackhole(0)
			began := time.Now()
			request()
			if time.Since(began) < time.Second || time.Since(began) > 6*time.Second {
				r.Errorf("a %s took %v", name, time.Since(began))
			}
		}
	})
}

func TestLateCopyOfAWriteNeverUndoesALaterOne(t *testing.T) {
	for name, leaderMoves := range map[string]bool{"the leader stays": false, "the leader moves and returns": true} {
		t.Run(name, func(t *testing.T) {
			simulated(t, curvetest.Options{}, func(r *rig) {
				_, d := ledByFirst(r)
				stop, deliver := r.fake.DelayWrites(0)
				first := d.putLater(0, 2)
				time.Sleep(10 * time.Millisecond)
				stop()
				if leaderMoves {
					r.fake.Lead(1)
				}
				r.must(<-first)
				d.put(0, 3)
				r.fake.Lead(0)
				deliver()
				d.has(0, 3)
			})
		})
	}
}

func TestEpochThatWasRaisedWithoutAnAnswerIsRecognised(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		_, d := ledByFirst(r)
		r.fake.LoseAnswers("IncreaseFileEpoch", 2)
		stop, _ := r.fake.DelayWrites(0)
		write := d.putLater(0, 2)
		time.Sleep(10 * time.Millisecond)
		stop()
		r.must(<-write)
		time.Sleep(time.Minute)
		d.put(0, 3)
	})
}

// To raise the epoch for an unanswered write would take the volume back.
func TestOwnerThatHasLostItsVolumeDoesNotRaiseTheEpoch(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		var wall firewall
		_, old := ledByFirst(r, wall.install)
		wall.block(r.MDS...)
		stop, deliver := r.fake.DelayWrites(0)
		write := old.putLater(0, 2)
		time.Sleep(10 * time.Millisecond)
		stop()
		d := r.host("b", takingOver).open("v")
		d.put(0, 3)
		wall.block()
		r.fails(<-write, backend.ErrStaleEpoch)
		deliver()
		time.Sleep(time.Minute)
		d.has(0, 3)
		d.put(0, 4)
	})
}

func TestWritesWaitWhileTheClusterCannotServe(t *testing.T) {
	for name, set := range map[string]func(*curvetest.Cluster, bool){
		"overloaded":              func(c *curvetest.Cluster, on bool) { c.SetOverloaded(0, on) },
		"a leader that redirects": func(c *curvetest.Cluster, on bool) { c.SetCatchingUp(0, on) },
		"slow followers":          (*curvetest.Cluster).HoldLogs,
		"no quorum": func(c *curvetest.Cluster, on bool) {
			for i := 1; i < curvetest.Chunkservers; i++ {
				if on {
					c.Kill(i)
				} else {
					c.Restart(i)
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, curvetest.Options{}, func(r *rig) {
				_, d := ledByFirst(r)
				set(r.fake, true)
				write := d.putLater(0, 2)
				select {
				case err := <-write:
					r.Fatalf("the write has ended: %v", err)
				case <-time.After(34 * time.Second):
				}
				set(r.fake, false)
				began := time.Now()
				r.must(<-write)
				if took := time.Since(began); took > election+time.Second {
					r.Errorf("the write took another %v", took)
				}
				d.has(0, 2)
			})
		})
	}
}
