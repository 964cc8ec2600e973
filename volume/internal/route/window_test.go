package route

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/opencurve/curve-nbd/backend"
)

// TestWindowForgetsNothingThatIsNotAcknowledged compares the window with a plain
// set of numbers.
func TestWindowForgetsNothingThatIsNotAcknowledged(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var w sendWindow
		var open []uint64
		// Start near where the ring wraps around.
		for range rapid.IntRange(0, 2*backend.SessionWindow).Draw(t, "before") {
			w.acknowledge(w.number())
		}
		next := w.last + 1
		for range rapid.IntRange(0, 200).Draw(t, "steps") {
			if len(open) > 0 && rapid.Bool().Draw(t, "acknowledge") {
				i := rapid.IntRange(0, len(open)-1).Draw(t, "which")
				w.acknowledge(open[i])
				open = append(open[:i], open[i+1:]...)
			} else {
				if seq := w.number(); seq != next {
					t.Fatalf("number %d, want %d", seq, next)
				}
				open = append(open, next)
				next++
			}
			low := next
			for _, seq := range open {
				low = min(low, seq)
			}
			if w.low() != low {
				t.Fatalf("low %d with %v not acknowledged, want %d", w.low(), open, low)
			}
		}
	})
}

func TestWindowIsFullAtItsSize(t *testing.T) {
	var w sendWindow
	for range backend.SessionWindow {
		if w.full() {
			t.Fatalf("full after %d numbers", w.last)
		}
		w.number()
	}
	if !w.full() {
		t.Fatal("one more number than a replica remembers")
	}
	for seq := uint64(backend.SessionWindow); seq > 1; seq-- {
		w.acknowledge(seq)
	}
	if !w.full() || w.low() != 1 {
		t.Fatalf("low %d while the first is not acknowledged", w.low())
	}
	w.acknowledge(1)
	if w.full() || w.low() != backend.SessionWindow+1 {
		t.Errorf("low %d after all were acknowledged", w.low())
	}
}
