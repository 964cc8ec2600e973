package chunkserver

import (
	"slices"
	"testing"
	"time"
)

// Where all disks are slow, a copyset that is handed over comes back, and was handed
// on before an election had ended.
func TestWhatComesBackIsHandedOverLessAndLessOften(t *testing.T) {
	var h transfers
	h.init()
	start := time.Now()
	var tries []time.Duration
	tryFor := func(from, d time.Duration) []time.Duration {
		tries = nil
		for at := from; at < from+d; at += watchEvery {
			if h.begin(1, uint64(at)+1, start.Add(at)) {
				tries = append(tries, at-from)
				h.end(1)
			}
		}
		return tries
	}
	want := []time.Duration{0, 2 * time.Second, 6 * time.Second, 14 * time.Second, 30 * time.Second, 62 * time.Second, 122 * time.Second, 182 * time.Second}
	if got := tryFor(0, 200*time.Second); !slices.Equal(got, want) {
		t.Errorf("handed over at %v, want %v", got, want)
	}
	if !h.begin(2, 1, start.Add(200*time.Second)) {
		t.Error("another copyset waits too")
	}
	h.reset()
	if got := tryFor(200*time.Second, 5*time.Second); !slices.Equal(got, want[:2]) {
		t.Errorf("after the disk was well: handed over at %v, want %v", got, want[:2])
	}
	if h.begin(2, 2, start.Add(time.Hour)) {
		t.Error("a copyset is handed over twice at once")
	}
}

func TestACopysetThatStayedLongIsHandedOverAsIfForTheFirstTime(t *testing.T) {
	h := transfers{forgets: true}
	h.init()
	now := time.Now()
	transfer := func(after time.Duration, want bool) {
		t.Helper()
		now = now.Add(after)
		if got := h.begin(1, 1, now); got != want {
			t.Fatalf("handed over: %v, want %v", got, want)
		}
		if want {
			h.end(1)
		}
	}
	transfer(0, true)
	transfer(2*time.Second, true) // it came back at once, so it stays for 4 s
	transfer(3*time.Second, false)
	transfer(time.Second, true) // 8 s
	transfer((8+forgetFactor*8)*time.Second+1, true)
	transfer(2*time.Second, true)
}

// A link that came and went made a leader more patient each time, until its clients waited for a minute.
func TestAStandstillEndsTheWaitOfACopysetThatHasWorked(t *testing.T) {
	for _, c := range []struct {
		name    string
		entries uint64 // since the last transfer
		want    bool
	}{
		{"it has worked", 100, true},
		{"it has only had elections", 18, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := transfers{forgets: true}
			h.init()
			now := time.Now()
			h.begin(1, 1, now)
			h.leftAt(1, 1000)
			h.end(1)
			now = now.Add(time.Second)
			h.hurry(1, 1000+c.entries, now)
			if got := h.begin(1, 3, now); got != c.want {
				t.Errorf("handed over: %v, want %v", got, c.want)
			}
			h.end(1)
			if c.want && h.due(1, 5, now.Add(transferAgain)) {
				t.Error("the wait for lesser troubles has not grown")
			}
		})
	}
}

func TestAClaimCountsAsRepeatedWhileTheSameLeaderIsNotReached(t *testing.T) {
	for _, c := range []struct {
		name  string
		term  uint64
		after time.Duration
		want  bool
	}{
		{"the client asks again", 1, 2 * time.Second, true},
		{"two clients at once", 1, 10 * time.Millisecond, false},
		{"another hiccup", 1, time.Minute, false},
		{"the leadership was away meanwhile", 3, 2 * time.Second, false},
	} {
		var st steering
		st.init()
		now := time.Now()
		if st.repeated(1, 1, now) {
			t.Fatal("the first claim counts as repeated")
		}
		if got := st.repeated(1, c.term, now.Add(c.after)); got != c.want {
			t.Errorf("%s: repeated is %v, want %v", c.name, got, c.want)
		}
	}
}
