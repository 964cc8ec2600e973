package brake

import (
	"testing"
	"time"
)

const (
	entryBytes = 1 << 20
	clientRate = 100 << 20
)

// leader has clients that write at clientRate unless the brake holds them back.
type leader struct {
	Brake
	now     time.Time
	limited time.Duration
}

// write lets the clients write for a time, and returns their bytes.
func (l *leader) write(d time.Duration) (bytes float64) {
	for end := l.now.Add(d); l.now.Before(end); bytes += entryBytes {
		step := max(l.Pause(func() time.Time { return l.now }), time.Second*entryBytes/clientRate)
		l.now = l.now.Add(step)
		if l.rate != 0 {
			l.limited += step
		}
		l.Wrote(entryBytes)
	}
	return bytes
}

// catchUp runs rounds, each of which copies what was written during the one before, until one is short or the time
// is up. The follower never lacks more than the volume's 2 GiB.
func (l *leader) catchUp(followerRate float64, within time.Duration) (done bool) {
	missed := float64(1 << 30)
	for end := l.now.Add(within); l.now.Before(end); {
		took := time.Duration(min(missed, 2<<30) / followerRate * float64(time.Second))
		if took < time.Second {
			return true
		}
		l.RoundBegins("f", l.now)
		missed = l.write(took)
		l.RoundEnds("f", true, l.now)
	}
	return false
}

func TestFollowerCatchesUpWithClientsThatWriteFasterThanItCopies(t *testing.T) {
	for _, share := range []float64{1.2, 1, 0.5, 0.25} {
		l := leader{now: time.Unix(1, 0)}
		if !l.catchUp(share*clientRate, 15*time.Minute) {
			t.Errorf("a follower with %v of the clients' rate does not catch up", share)
		}
		l.write(30 * time.Second)
		if got := l.write(10*time.Second) / 10; got < 0.99*clientRate {
			t.Errorf("afterwards, clients write %.0f MiB/s", got/(1<<20))
		}
	}
}

func TestFollowerThatGainsCostsClientsNothing(t *testing.T) {
	l := leader{now: time.Unix(1, 0)}
	if done := l.catchUp(2*clientRate, time.Minute); !done || l.limited != 0 {
		t.Errorf("caught up: %v, clients were limited for %v", done, l.limited)
	}
}

func TestHopelessFollowerLeavesClientsAloneMostOfTheTime(t *testing.T) {
	l := leader{now: time.Unix(1, 0)}
	const within = 12 * time.Hour
	if done := l.catchUp(clientRate/20, within); done || l.limited == 0 || l.limited > within/4 {
		t.Errorf("caught up: %v, clients were limited for %v of %v", done, l.limited, within)
	}
}

func TestLimitEndsWhenTheFollowerFailsOrHangs(t *testing.T) {
	for name, fault := range map[string]func(*leader){
		"fails": func(l *leader) { l.RoundEnds("f", false, l.now) },
		"hangs": func(l *leader) { l.write(21 * time.Second) },
	} {
		l := leader{now: time.Unix(1, 0)}
		for l.RoundBegins("f", l.now) == 0 {
			l.write(10 * time.Second)
			l.RoundEnds("f", true, l.now)
		}
		if got := l.write(time.Second); got > 0.55*clientRate || got < 0.45*clientRate {
			t.Errorf("with the first limit, clients write %.0f MiB/s", got/(1<<20))
		}
		fault(&l)
		if got := l.write(time.Second); got < 0.99*clientRate {
			t.Errorf("after the follower %s, clients write %.0f MiB/s", name, got/(1<<20))
		}
	}
}
