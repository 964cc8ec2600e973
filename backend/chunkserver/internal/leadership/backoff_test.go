package leadership

import (
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Where all disks are slow, a leadership comes back, and must not move again before an election can end.
func TestLeadershipThatComesBackMovesLessAndLessOften(t *testing.T) {
	var b Backoff
	start := time.Now()
	transfers := func(from, to int) (at []int) {
		for second := from; second < to; second++ {
			if now := start.Add(time.Duration(second) * time.Second); b.Due(now) {
				b.Transferred(0, now)
				at = append(at, second)
			}
		}
		return at
	}
	if got, want := transfers(0, 200), []int{0, 2, 6, 14, 30, 62, 122, 182}; !slices.Equal(got, want) {
		t.Errorf("transfers at seconds %v, want %v", got, want)
	}
	if got, want := transfers(400, 410), []int{400}; !slices.Equal(got, want) {
		t.Errorf("after a short stay: transfers at seconds %v, want %v", got, want)
	}
	if got, want := transfers(700, 710), []int{700, 702, 706}; !slices.Equal(got, want) {
		t.Errorf("after a long stay: transfers at seconds %v, want %v", got, want)
	}
}

// A flapping link must not make its clients wait for a minute.
func TestWaitEndsEarlyForStarvedClientsOfACopysetThatHasWorked(t *testing.T) {
	const ms = time.Millisecond
	type sight struct {
		after time.Duration
		why   Reason
		stuck time.Duration
		term  uint64
	}
	for _, c := range []struct {
		name    string
		entries uint64 // applied since the last transfer
		sights  []sight
		want    bool
	}{
		{"a standstill", 100, []sight{{0, Stuck, standstill, 1}}, true},
		{"a standstill after nothing but elections", 18, []sight{{0, Stuck, standstill, 1}}, false},
		{"briefly stuck", 100, []sight{{0, Stuck, StuckAfter, 1}}, false},
		{"a hung disk", 100, []sight{{0, Hung, standstill, 1}}, false},
		{"one claim", 100, []sight{{0, Claimed, 0, 1}}, false},
		{"the client asks again", 100, []sight{{0, Claimed, 0, 1}, {2000 * ms, Claimed, 0, 1}}, true},
		{"two clients at once", 100, []sight{{0, Claimed, 0, 1}, {10 * ms, Claimed, 0, 1}}, false},
		{"a claim much later", 100, []sight{{0, Claimed, 0, 1}, {claimGap + 1, Claimed, 0, 1}}, false},
		{"a claim in a later term", 100, []sight{{0, Claimed, 0, 1}, {2000 * ms, Claimed, 0, 3}}, false},
	} {
		var b Backoff
		now := time.Now()
		for range 4 { // it has to wait for 16 s
			b.Transferred(1000, now)
		}
		for _, s := range c.sights {
			now = now.Add(s.after)
			b.Observe(s.why, Copyset{Stuck: s.stuck}, backend.ReplicaStatus{Term: s.term, Applied: 1000 + c.entries}, now)
		}
		if got := b.Due(now); got != c.want {
			t.Errorf("%s: due is %v, want %v", c.name, got, c.want)
		}
		if b.Transferred(2000, now); b.Due(now.Add(31 * time.Second)) {
			t.Errorf("%s: the next wait has not grown", c.name)
		}
	}
}
