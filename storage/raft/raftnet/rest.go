package raftnet

import (
	"sync/atomic"
	"time"
)

// A Net "rests" after restAfter times Options.Rest without a read or a change. It then pings only every Options.Rest
// and lets its leases expire. So the next read may wait for a round trip, and a hung peer is noticed up to Options.Rest
// later.
const restAfter = 15

// activity knows whether the groups that are led here are in use.
type activity struct {
	seen atomic.Bool
	at   atomic.Int64
}

// note records a read or a change. It is cheap enough for every read.
func (a *activity) note() {
	if !a.seen.Load() {
		a.seen.Store(true)
	}
}

// rests says whether the Net is idle, so that no group needs its lease.
func (n *Net) rests(now instant) bool {
	if n.activity.seen.Swap(false) {
		n.activity.at.Store(int64(now))
	}
	return n.opts.Rest > 0 && now-instant(n.activity.at.Load()) > instant(restAfter*n.opts.Rest)
}

// manyPeers is the size of a cluster above which most peers share no group with this server.
const manyPeers = 16

// isBystander says that no lease of this server depends on the peer, and that the cluster is so large that pinging all
// such peers at the full rate would be expensive. Such a peer is pinged as if this server rested.
func (p *peer) isBystander() bool {
	return p.unasked.Load() && p.net.opts.Rest > 0 && len(*p.net.peers.Load()) > manyPeers
}

// pace says whether a ping is due, and when to look again. The last one was sent at pinged.
//
// Peers need not agree on resting, because answers end a silence just as pings do. A peer that pings at the full rate
// has clients, so its silence is still checked at that rate. A peer whose answer is late is pinged at the full rate.
func (p *peer) pace(now, pinged instant) (due bool, next time.Duration) {
	o := &p.net.opts
	switch {
	case !p.net.rests(now) && !p.isBystander(), p.lastHeard < pinged, p.silence > instant(3*o.Ping):
		return true, o.Ping
	case p.pingsFast.Load():
		return now-pinged >= instant(o.Rest), o.Ping
	}
	return true, o.Rest
}
