//go:build !quick

package e2e

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/audit"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestClusterBalancesItself, tier.Faults)

// TestClusterBalancesItself adds chunkservers, retires one, loses one for good and fills the disk of one, while clients
// work. Each time, every copyset gets three good replicas again by itself, on servers that have room. The long form
// measures what clients feel of it.
func TestClusterBalancesItself(t *testing.T) {
	parallelInShortForm(t)
	f := startFleet(t, fleetOptions{copysets: 12, anonymous: true, mdsFlags: []string{"--offline-after", "10s"}})
	// On a machine that is busy with other tests, copies would give way all the time.
	if o := cli(t, nil, "cluster", "speed", inForm("fast", "normal"), "--mds", f.mds.listen); o.code != 0 {
		t.Fatal(o.stderr)
	}
	f.grow(inForm(1, 3))
	f.awaitBalance()
	g := f.serve()
	latencies := &latencyLog{}
	open := g.opener("pg")
	load := f.loadThrough(func(ctx context.Context) (audit.Device, error) {
		d, err := open(ctx)
		return &pacedDevice{d, rate.NewLimiter(150, 4), latencies}, err // half of what makes a small machine busy
	}, f.newVolume(g, "pg"))
	time.Sleep(scaled(time.Second, 20*time.Second)) // quiet, to compare with
	quiet := latencies.take()
	t.Logf("quiet: p99 %v of %d", percentile(quiet, 99), len(quiet))
	var all []time.Duration
	for _, event := range []struct {
		name string
		test func(f *fleet) (gone backend.ServerID)
	}{
		{"two more", func(f *fleet) backend.ServerID { f.grow(2); return 0 }},
		{"one retires", func(f *fleet) backend.ServerID {
			s := f.servers["cs1"] // the MDS may know it by another number
			if o := cli(f.t, nil, "chunkserver", "retire", "--mds", f.mds.listen, s.id.Name()); o.code != 0 {
				f.t.Fatal(o.stderr)
			}
			return s.id
		}},
		{"one is lost", func(f *fleet) backend.ServerID {
			f.kill(f.servers["cs2"])
			return f.servers["cs2"].id
		}},
		{"one is full", func(f *fleet) backend.ServerID {
			s := f.servers["cs3"]
			roomy := s.args
			s.args = func(s *fleetServer) []string { return append(roomy(s), "--reserve", "1000T") }
			f.terminate(s)
			f.start(s)
			return s.id
		}},
	} {
		t.Run(event.name, func(t *testing.T) {
			f := f.at(t)
			load.meter.Mark(event.name)
			began := time.Now()
			gone := event.test(f)
			f.awaitBalance(gone)
			took := time.Since(began)
			load.progress(100)
			now := latencies.take()
			all = append(all, now...)
			before, during := percentile(quiet, 99), percentile(now, 99)
			t.Logf("all is in order after %v; clients: p99 %v of %d, was %v; %v", took.Round(100*time.Millisecond), during, len(now), before, load.meter.Stalls().Only(event.name))
		})
	}
	slices.Sort(all)
	t.Logf("all events together: p99 %v of %d, was %v", percentile(all, 99), len(all), percentile(quiet, 99))
	load.end()
}

// grow starts more chunkservers.
func (f *fleet) grow(n int) {
	f.t.Helper()
	for range n {
		s := f.newChunkserver(fmt.Sprintf("cs%d", len(f.servers)+1))
		f.servers[s.name] = s
		f.start(s)
		f.await(s.name+" to join", func(ctx context.Context) bool {
			infos, err := f.meta.Servers(ctx)
			i := slices.IndexFunc(infos, func(info backend.ServerInfo) bool { return info.Address == s.advertised() })
			if i >= 0 {
				s.id = infos[i].ID
			}
			return err == nil && i >= 0
		})
	}
}

// awaitBalance waits until all copysets have three good replicas, none of them on these servers, and the others hold
// about as many.
func (f *fleet) awaitBalance(gone ...backend.ServerID) {
	f.t.Helper()
	f.await("balance", func(ctx context.Context) bool {
		time.Sleep(250 * time.Millisecond) // or the questions would be most of the load
		servers, err := f.meta.Servers(ctx)
		copysets, err2 := f.meta.Copysets(ctx)
		if err != nil || err2 != nil || len(copysets) != f.o.copysets {
			return false
		}
		held := map[backend.ServerID]int{}
		for _, c := range copysets {
			for _, id := range c.Peers {
				r := c.Replicas[id]
				held[id]++
				if c.Leader == 0 || r.State != backend.ReplicaOK || len(r.Voters) != 3 || !slices.Contains(r.Voters, id) {
					return false
				}
			}
		}
		least, most := f.o.copysets, 0
		for _, s := range servers {
			if slices.Contains(gone, s.ID) && held[s.ID] > 0 {
				return false
			}
			if s.State == backend.ServerOnline {
				least, most = min(least, held[s.ID]), max(most, held[s.ID])
			}
		}
		// Servers are compared by how full they are. With two apart, a move may make the smaller one the fuller.
		return most-least <= 2
	})
}

// pacedDevice does so many requests a second, and measures them.
type pacedDevice struct {
	audit.Device
	pace *rate.Limiter
	log  *latencyLog
}

func (d *pacedDevice) Read(ctx context.Context, p []byte, off int64) error {
	return d.measure(ctx, func() error { return d.Device.Read(ctx, p, off) })
}

func (d *pacedDevice) Write(ctx context.Context, p []byte, off int64) error {
	return d.measure(ctx, func() error { return d.Device.Write(ctx, p, off) })
}

func (d *pacedDevice) measure(ctx context.Context, do func() error) error {
	if err := d.pace.Wait(ctx); err != nil {
		return err
	}
	began := time.Now()
	err := do()
	d.log.add(time.Since(began))
	return err
}

type latencyLog struct {
	mu  sync.Mutex
	all []time.Duration
}

func (l *latencyLog) add(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, d)
}

// take returns the latencies since the last call, in order.
func (l *latencyLog) take() []time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.all
	l.all = nil
	slices.Sort(all)
	return all
}

func percentile(sorted []time.Duration, p int) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	return sorted[(len(sorted)-1)*p/100].Round(10 * time.Microsecond)
}
