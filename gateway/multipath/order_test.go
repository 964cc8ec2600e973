package multipath

import (
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The order forgets old changes, and is compared with a model that keeps them all.
func TestOrderAdmitsNoLateChangeAndDoubtsFewOthers(t *testing.T) {
	for seed := range uint64(6) {
		rnd, p := rand.New(rand.NewPCG(seed, 1)), &Path{order: order{keep: fewChanges}}
		lanes := []*Lane{p.addLane(&Lane{host: "a"}), p.addLane(&Lane{host: "a"}), p.addLane(&Lane{host: "a"}), p.addLane(&Lane{host: "b"})}
		var all []change
		l, needless := lanes[0], 0
		for range 12_000 {
			if rnd.IntN([]int{1, 50, 3000}[seed%3]) == 0 {
				l = lanes[rnd.IntN(len(lanes))]
			}
			off := rnd.Int64N([]int64{1 << 10, 1 << 24}[seed%2])
			c := &Call{lane: l, span: Span{off, off + 1 + rnd.Int64N(8), true}}
			late := slices.ContainsFunc(all[l.proven.Load():], func(e change) bool { return e.lane != l && c.span.overlaps(e.off, e.end) })
			verdict := p.order.enter(c)
			if verdict == doubted {
				l.proven.Store(p.order.lastChange())
				if !late {
					needless++
				}
				late, verdict = false, p.order.enter(c)
			}
			if late || verdict != admitted {
				t.Fatalf("seed %d: change %d gets verdict %d; it is late: %v", seed, len(all), verdict, late)
			}
			p.order.leave(c)
			all = append(all, change{0, l, c.span.Off, c.span.End})
		}
		if needless > 20 || len(p.order.recent) > 2*manyChanges {
			t.Errorf("seed %d: %d needless doubts, and %d changes are kept", seed, needless, len(p.order.recent))
		}
	}
}

func TestOnlyAPingFromAfterADoubtSettlesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var proven atomic.Uint64
		pings := 0
		s := &Session{Ping: func() bool { pings++; return true }}
		ask := func(upTo uint64) { s.ask(&doubt{path: new(Path), proven: &proven, upTo: upTo}) }
		ask(1)
		ask(2)
		s.Pong()
		if proven.Load() != 1 || pings != 2 {
			t.Fatalf("%d is proven after %d pings", proven.Load(), pings)
		}
		time.Sleep(2 * pingTimeout)
		ask(3)
		s.Pong()
		if proven.Load() != 1 {
			t.Fatalf("an answer that was held back has proven %d", proven.Load())
		}
		ask(4)
		s.Pong()
		if proven.Load() != 4 {
			t.Fatalf("%d is proven after %d pings", proven.Load(), pings)
		}
	})
}
