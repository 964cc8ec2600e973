package raftnet

import "time"

// isDead says whether that incarnation of the peer is known to be dead.
func (p *peer) isDead(incarnation uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.incarnation != incarnation || p.dead
}

// Silence counts only while this process runs: if a tick comes late, at most tickMost ping intervals are counted,
// because nothing was read meanwhile either.
const tickMost = 2

// After breakFactor times Suspect of silence, the links are closed and opened again.
const breakFactor = 4

// A peer that was silent and came back is slow, and not dead. For slowMemory it is suspected only
// after twice that silence, but at most after slowFactor times Suspect. Otherwise busy machines
// would depose one leader after the other.
const (
	slowFactor = 3
	slowMemory = time.Minute
)

// heardAgain is called when a message arrives after a silence. If another process of the peer has sent it, the silence
// was a restart, and says nothing about the peer's speed.
func (p *peer) heardAgain(now instant) {
	p.mu.Lock()
	restarted := p.watched != p.incarnation
	p.watched = p.incarnation
	p.mu.Unlock()
	if restarted {
		return
	}
	if suspect := instant(p.net.opts.Suspect); p.silence >= suspect && p.silence < breakFactor*suspect {
		if now >= p.slowUntil {
			p.slow = 0
		}
		p.slow = max(p.slow, min(2*p.silence, slowFactor*suspect))
		p.slowUntil = now.add(slowMemory)
	}
}

// suspectAfter returns the silence after which the peer is suspected.
func (p *peer) suspectAfter(now instant) instant {
	suspect := instant(p.net.opts.Suspect)
	if now < p.slowUntil {
		return max(suspect, p.slow)
	}
	return suspect
}

// watch measures the silence of the peer. period is the time that was planned since the last call.
func (p *peer) watch(now instant, period time.Duration) {
	n := p.net
	ran := p.awake.Tick(n.base.Add(time.Duration(now)), max(period, tickMost*n.opts.Ping))
	heard := instant(p.heard.Load())
	if heard != p.lastHeard || heard == 0 {
		p.heardAgain(now)
		p.lastHeard, p.silence = heard, min(now-heard, instant(n.opts.Ping))
		p.suspected.Store(false)
		return
	}
	p.silence += instant(ran)
	silence := p.silence
	if silence < p.suspectAfter(now) {
		return
	}
	if p.suspected.CompareAndSwap(false, true) {
		n.stats.suspicions.Add(1)
		n.opts.Logger.Info("raft links: peer is silent", "peer", p.id, "for", time.Duration(silence))
	}
	for _, g := range *n.groups.Load() {
		g.leaderDied(p.id, 0)
		g.failHeartbeats(p.id, false)
	}
	if silence > instant(breakFactor*n.opts.Suspect) {
		closeLinks(errSilent, p.control.Load(), p.data.Load())
	}
}
