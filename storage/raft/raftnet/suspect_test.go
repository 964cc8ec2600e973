package raftnet

import (
	"testing"
	"time"
)

// On a machine that is short of CPU a peer that lives is silent now and then. One that
// hangs is suspected as before.
func TestSlowPeersAreSuspectedLater(t *testing.T) {
	type silence struct {
		lasts     time.Duration
		suspected bool
	}
	ms := func(n int) time.Duration { return time.Duration(n) * time.Millisecond }
	for _, c := range []struct {
		name     string
		silences []silence
	}{
		{"short ones", []silence{{ms(300), false}, {ms(300), false}}},
		{"slow once, and again", []silence{{ms(400), true}, {ms(400), false}, {ms(700), false}}},
		{"slower and slower", []silence{{ms(400), true}, {ms(700), false}, {ms(900), false}, {ms(900), false}}},
		{"slow, then hangs", []silence{{ms(400), true}, {ms(5000), true}}},
		{"never later than three times", []silence{{ms(1300), true}, {ms(1100), true}}},
		{"hangs, and hangs again", []silence{{ms(5000), true}, {ms(400), true}}},
		{"slow, and again after a minute", []silence{{ms(400), true}, {0, false}, {ms(400), true}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			n := newPair(t, [2]Gate{}).nets[0]
			p := &peer{net: n, id: 9}
			now := instant(time.Hour)
			tick := func(d time.Duration) {
				now = now.add(d)
				p.watch(now, p.net.opts.Ping)
			}
			hear := func() {
				tick(n.opts.Ping)
				p.heard.Store(int64(now))
				tick(n.opts.Ping)
			}
			hear()
			for i, s := range c.silences {
				if s.lasts == 0 {
					now = now.add(slowMemory)
					hear()
					continue
				}
				for from := now; now-from < instant(s.lasts); {
					tick(n.opts.Ping)
				}
				if got := p.suspected.Load(); got != s.suspected {
					t.Errorf("silence %d, of %v: suspected %v, want %v", i, s.lasts, got, s.suspected)
				}
				hear()
			}
		})
	}
}

// The time that a restart takes says nothing about the speed of a peer. If it counted, a server that restarts
// within a second would have its next hang noticed three times as late.
func TestARestartDoesNotMakeAPeerSlow(t *testing.T) {
	n := newPair(t, [2]Gate{}).nets[0]
	p := &peer{net: n, id: 9}
	now := instant(time.Hour)
	silent := func(d time.Duration) (suspected bool) {
		for from := now; now-from < instant(d); {
			now = now.add(n.opts.Ping)
			p.watch(now, n.opts.Ping)
		}
		return p.suspected.Load()
	}
	hear := func(incarnation uint64) {
		p.noteIncarnation(incarnation)
		p.heard.Store(int64(now))
		silent(n.opts.Ping)
	}
	hear(1)
	silent(time.Second)
	hear(2)
	if !silent(400 * time.Millisecond) {
		t.Error("a peer that took a second to restart is not suspected after 400 ms of silence")
	}
	hear(2)
	if silent(400 * time.Millisecond) {
		t.Error("the new process has come back from 400 ms of silence, and is suspected after as much again")
	}
}
