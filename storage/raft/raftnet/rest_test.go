package raftnet

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestPingsSlowDownOnlyWhileNobodyNeedsThem(t *testing.T) {
	const ping, rest, now = 30 * time.Millisecond, 200 * time.Millisecond, instant(time.Hour)
	busyAmong := func(p *peer, n backend.ServerID, unasked bool) {
		peers := map[backend.ServerID]*peer{}
		for id := range n {
			peers[id] = p
		}
		p.net.peers.Store(&peers)
		p.net.activity.note()
		p.unasked.Store(unasked)
	}
	for _, tc := range []struct {
		name   string
		change func(*peer)
		due    bool
		next   time.Duration
	}{
		{"idle", func(*peer) {}, true, rest},
		{"a read", func(p *peer) { (&Group{net: p.net}).LeaseUntil() }, true, ping},
		{"a read a second ago", func(p *peer) { p.net.activity.at.Store(int64(now.add(-time.Second))) }, true, ping},
		{"no answer", func(p *peer) { p.lastHeard = now.add(-rest) }, true, ping},
		{"the peer has clients", func(p *peer) { p.pingsFast.Store(true) }, false, ping},
		{"the peer had clients, and is late", func(p *peer) { p.pingsFast.Store(true); p.silence = instant(4 * ping) }, true, ping},
		{"a read, and one of few peers is in no group", func(p *peer) { busyAmong(p, 8, true) }, true, ping},
		{"a read, and one of many peers is in no group", func(p *peer) { busyAmong(p, 299, true) }, true, rest},
		{"a read, and one of many peers follows", func(p *peer) { busyAmong(p, 299, false) }, true, ping},
		{"never rests", func(p *peer) { p.net.opts.Rest = 0 }, true, ping},
	} {
		p := &peer{net: &Net{opts: Options{Ping: ping, Rest: rest}}, lastHeard: now}
		tc.change(p)
		if due, next := p.pace(now, now.add(-ping)); due != tc.due || next != tc.next {
			t.Errorf("%s: due %v, next in %v; want %v, %v", tc.name, due, next, tc.due, tc.next)
		}
	}
}

func TestGroupThatRestsGetsALeaseAndSurvivesItsLeader(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		m := newMuffler()
		c := newCluster(t, 3, 1, func(c *cluster) {
			c.dial, c.opts = m.dial, func(o *Options) { o.Rest = 200 * time.Millisecond }
		})
		resting := func() (l *server) {
			eventually(t, "the lease runs out", func() bool {
				for _, s := range c.servers {
					s.net.activity.at.Store(-int64(time.Hour))
					if until := instant(s.replicas[0].group.lease.Load()); until != 0 && until < s.net.now() {
						l = s
					}
				}
				return l != nil
			})
			return l
		}
		c.lease(resting(), 0)
		l := resting()
		m.silence(l.id, true)
		next, _ := c.newLeader(l, 0)
		c.lease(next, 0)
		m.silence(l.id, false)
	})
}
