package raftnet

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

func TestALeaseEndsBeforeThePromiseOfAFollowerOfAnyScale(t *testing.T) {
	for ours := range timing.MaxScale + 1 {
		for theirs := range timing.MaxScale + 1 {
			n := &Net{opts: Options{Self: 1, TimeScale: ours, Lease: timing.Scale(ours).Copyset().Lease}}
			g := &Group{net: n, term: 1, leading: leading{on: true, term: 1}, voters: []backend.ServerID{1, 2, 3}, voting: true}
			n.groups.Store(&map[backend.CopysetID]*Group{7: g})
			n.peers.Store(&map[backend.ServerID]*peer{})
			p, sent := &peer{net: n, id: 2}, instant(time.Hour)
			p.sent[1] = sentPing{seq: 1, at: sent}
			answer := (&Net{opts: Options{TimeScale: theirs}}).pongHead(1)
			err := p.onPong(answer.id, timing.Scale(answer.copyset), endEntries(appendEntry(beginEntries(nil), pingEntry{7, 1, statusPromised})))
			if got, want := time.Duration(instant(g.lease.Load())-sent), timing.Scale(min(ours, theirs)).Copyset().Lease; err != nil || got != want {
				t.Errorf("a leader of scale %d with a follower of %d has a lease of %v, want %v (%v)", ours, theirs, got, want, err)
			}
		}
	}
}
