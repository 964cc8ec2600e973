// Package brake slows the writes of a copyset down while a follower cannot catch up with them.
//
// A follower that is far behind catches up in rounds, each of which installs a raft snapshot and copies the blocks that
// changed during the round before. If clients write as fast as the follower copies, the rounds never get shorter, and
// the copyset lacks a replica for as long as the load lasts. So if a round leaves more than three quarters of its work
// for the next one, the leader halves the rate of writes, as QEMU's auto-converge does in a live migration.
//
// A follower with a failing disk must not slow clients down permanently. So the rate is halved three times at most, and
// after each period with a limit comes a longer one without.
package brake

import "time"

const (
	// enoughGain is the most that clients may write during a round, as a share of what they wrote during the round
	// before. If they write more, the limit is lowered.
	enoughGain = 0.75
	// maxHalvings leaves clients an eighth of their rate.
	maxHalvings = 3
	// minRate, in bytes a second, is so low that a follower does not fall behind because of it.
	minRate = 256 << 10
	// sameCatchUp is the longest time between two rounds of one catch-up, in which the follower replays the log.
	sameCatchUp = time.Minute
	// restFactor sets the time without a limit after one has ended, as a multiple of how long it lasted.
	restFactor = 4
	// maxPause bounds the pause after one entry, so that a leader never looks stuck.
	maxPause = 250 * time.Millisecond
	// slack is how much unused time the following entries may make up for. It compensates for coarse timers.
	slack = 10 * time.Millisecond
)

// Brake is the limit of one leader. The zero value has none. It is not safe for concurrent use.
type Brake struct {
	// written counts the bytes of all entries.
	written   int64
	followers map[string]*catchUp
	// rate is the limit in bytes a second, or 0 for none. cause is the follower for which it was set.
	rate  float64
	cause string
	// halvings counts how often the present limit has halved the rate. Invariant: 0 <= halvings <= maxHalvings.
	halvings int
	// The limit lasts from since to until. No new one begins before restUntil.
	since, until, restUntil time.Time
	// next is when the next entry may leave.
	next time.Time
}

// catchUp is what is known of a follower's last round.
type catchUp struct {
	began, ended time.Time
	// written is Brake.written when it began.
	written int64
	// before is what was written during the round before it and the replay that followed. It is 0 for none.
	before float64
}

// RoundBegins notes that a follower gets a raft snapshot. It returns the new limit if that has become lower, else 0.
func (b *Brake) RoundBegins(follower string, now time.Time) (bytesPerSecond int64) {
	b.expire(now)
	last, round := b.followers[follower], &catchUp{began: now, written: b.written}
	if b.followers == nil {
		b.followers = make(map[string]*catchUp)
	}
	b.followers[follower] = round
	if last == nil || now.Sub(last.ended) > sameCatchUp || !now.After(last.began) {
		return 0
	}
	took, written := now.Sub(last.began), float64(b.written-last.written)
	round.before = written
	if b.rate != 0 && b.cause != follower {
		return 0
	}
	if b.rate != 0 {
		b.until = now.Add(2 * took)
	}
	half := written / took.Seconds() / 2
	gained := last.before == 0 || written <= enoughGain*last.before
	switch {
	case gained || half < minRate && b.rate == 0 || now.Before(b.restUntil):
		return 0
	case half < minRate || b.halvings == maxHalvings:
		b.release(now)
		return 0
	case b.rate == 0:
		b.cause, b.since, b.until = follower, now, now.Add(2*took)
	}
	b.rate, b.halvings = half, b.halvings+1
	return int64(half)
}

// RoundEnds notes the follower's answer. Slower writes do not help a follower whose installation fails.
func (b *Brake) RoundEnds(follower string, installed bool, now time.Time) {
	if round := b.followers[follower]; installed && round != nil {
		round.ended = now
		return
	}
	delete(b.followers, follower)
	if b.rate != 0 && b.cause == follower {
		b.release(now)
	}
}

// Pause returns how long the next entry must wait. Without a limit, it does not read the clock.
func (b *Brake) Pause(now func() time.Time) time.Duration {
	if b.rate == 0 {
		return 0
	}
	at := now()
	b.expire(at)
	if b.rate == 0 {
		return 0
	}
	if earliest := at.Add(-slack); b.next.Before(earliest) {
		b.next = earliest
	}
	return max(0, b.next.Sub(at))
}

// Wrote counts an entry.
func (b *Brake) Wrote(bytes int) {
	b.written += int64(bytes)
	if b.rate != 0 {
		b.next = b.next.Add(min(maxPause, time.Duration(float64(bytes)/b.rate*float64(time.Second))))
	}
}

func (b *Brake) expire(now time.Time) {
	if b.rate != 0 && now.After(b.until) {
		b.release(b.until)
	}
}

func (b *Brake) release(at time.Time) {
	b.rate, b.halvings, b.restUntil = 0, 0, at.Add(restFactor*at.Sub(b.since))
}
