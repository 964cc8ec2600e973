package chunkserver

import (
	"context"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestLatenciesAreCounted(t *testing.T) {
	for d := time.Nanosecond; d < time.Hour; d = d*9/8 + 1 {
		if end := latencyOf(latencyClass(d)); end < d || float64(end) > 1.3*float64(max(d, 8)) {
			t.Errorf("%v is in the class that ends at %v", d, end)
		}
	}
	var l latencies
	for i := range 1000 {
		d := time.Millisecond
		if i >= 980 {
			d = 100 * time.Millisecond
		}
		l.classes[latencyClass(d)].Add(1)
	}
	h := l.take()
	if p := h.p99(); p < 100*time.Millisecond || p > 130*time.Millisecond {
		t.Errorf("two of a hundred take 100 ms, and the p99 is %v", p)
	}
	h = l.take()
	if h.count() != 0 || h.p99() != 0 {
		t.Errorf("%v are counted twice", h.count())
	}
}

// clientsAt are the latencies of a second in which all clients wait for so long.
func clientsAt(d time.Duration, n float64) *histogram {
	var h histogram
	h[latencyClass(d)] = n
	return &h
}

func TestCopiesAreAsFastAsClientsDoNotNotice(t *testing.T) {
	g := governor{rate: repairRate}
	for range 60 {
		g.adjust(clientsAt(4*time.Millisecond, 500), 0)
	}
	for range 30 {
		g.adjust(clientsAt(5*time.Millisecond, 500), int64(g.rate))
	}
	if g.rate < 10*repairRate {
		t.Errorf("nobody minds, and after 30 s the rate is %.0f MiB/s", g.rate/(1<<20))
	}
	before := g.rate
	for range 3 {
		g.adjust(clientsAt(15*time.Millisecond, 500), int64(g.rate))
	}
	if g.rate > before/8 {
		t.Errorf("clients wait thrice as long, and the rate is %.0f MiB/s", g.rate/(1<<20))
	}
	for range 30 {
		g.adjust(clientsAt(15*time.Millisecond, 500), int64(g.rate))
	}
	if g.rate != minRebalanceRate {
		t.Errorf("that goes on, and the rate is %.0f MiB/s", g.rate/(1<<20))
	}
	for range 20 {
		g.adjust(clientsAt(4*time.Millisecond, 500), 0)
	}
	if g.rate != minRebalanceRate {
		t.Errorf("the next copies begin with %.0f MiB/s", g.rate/(1<<20))
	}
	for range 10 {
		g.adjust(clientsAt(4*time.Millisecond, 5), int64(g.rate))
	}
	if g.rate < repairRate {
		t.Errorf("after 10 s with few clients the rate is %.0f MiB/s", g.rate/(1<<20))
	}
}

func TestWithoutClientsCopiesAreFastSoon(t *testing.T) {
	g := governor{rate: repairRate}
	for range 7 {
		g.adjust(new(histogram), int64(g.rate))
	}
	for range 3 {
		g.adjust(new(histogram), 500<<20) // as fast as the disk is
	}
	if g.rate < 500<<20 || g.rate > 1000<<20 {
		t.Errorf("after 10 s the rate is %.0f MiB/s", g.rate/(1<<20))
	}
}

func TestLostReplicasKeepTheirPace(t *testing.T) {
	tier.SkipQuick(t)
	var p pace
	p.init()
	p.repair.SetLimit(repairRate)
	p.rebalancing.SetLimit(minRebalanceRate)
	took := func(id backend.CopysetID) time.Duration {
		began := time.Now()
		for range 4 << 20 / paceBurst {
			if err := p.wait(context.Background(), id, paceBurst); err != nil {
				t.Fatal(err)
			}
		}
		return time.Since(began)
	}
	p.instruct(&backend.Instructions{Replicas: []backend.Instruction{{Copyset: 1, Patient: true}, {Copyset: 2}}})
	if needed, unneeded := took(2), took(1); needed > 2*time.Second || unneeded < 3*time.Second {
		t.Errorf("4 MiB take %v for a lost replica, and %v for another one", needed, unneeded)
	}
	p.instruct(&backend.Instructions{Speed: backend.SpeedFast, Replicas: []backend.Instruction{{Copyset: 1, Patient: true}}})
	if fast := took(1); fast > time.Second {
		t.Errorf("%v when all may be fast", fast)
	}
}

func TestLoadsAreAveraged(t *testing.T) {
	var l loads
	now, n := time.Unix(1000, 0), int64(0)
	for range 300 {
		now, n = now.Add(time.Second), n+50
		l.update(now, map[backend.CopysetID]int64{1: n, 2: 0})
	}
	if l.of(1) < 49 || l.of(1) > 51 || l.of(2) != 0 {
		t.Errorf("50 operations a second are %.1f, none are %.1f", l.of(1), l.of(2))
	}
	for range 60 {
		now = now.Add(time.Second)
		l.update(now, map[backend.CopysetID]int64{1: n})
	}
	if l.of(1) < 10 || l.of(1) > 30 {
		t.Errorf("a minute later they are %.1f", l.of(1))
	}
}

func TestRebuildIsAsFastAsClientsCanBear(t *testing.T) {
	const disk = 1000 << 20
	rate := nextRepairRate(repairRate, clientsAt(time.Millisecond, 500), 0)
	for _, phase := range []struct {
		p99     time.Duration
		seconds int
		want    float64
	}{{20 * time.Millisecond, 5, 2 * disk}, {80 * time.Millisecond, 1, disk / 2}, {80 * time.Millisecond, 20, repairRate}} {
		for range phase.seconds {
			rate = nextRepairRate(rate, clientsAt(phase.p99, 500), int64(min(rate, disk)))
		}
		if rate != phase.want {
			t.Errorf("after %d s with a p99 of %v, the rate is %.0f MiB/s", phase.seconds, phase.p99, rate/(1<<20))
		}
	}
}
