package raftnet

import (
	"container/heap"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// scheduler calls groups at certain times: to deliver held votes, or to stand for election. It has
// one goroutine for all groups.
type scheduler struct {
	// mu guards heap.
	mu   sync.Mutex
	heap alarms
	wake chan struct{}
}

type alarm struct {
	at    instant
	group *Group
}

// at calls g.alarm at time t, or soon after. A group has at most one alarm for each time.
func (s *scheduler) at(t instant, g *Group) {
	s.mu.Lock()
	for _, a := range s.heap {
		if a.group == g && a.at == t {
			s.mu.Unlock()
			return
		}
	}
	heap.Push(&s.heap, alarm{t, g})
	first := s.heap[0].group == g && s.heap[0].at == t
	s.mu.Unlock()
	if first {
		waits.Wake(s.wake)
	}
}

// run handles the alarms until the Net closes.
func (s *scheduler) run(n *Net) {
	for {
		s.mu.Lock()
		now := n.now()
		var due []*Group
		for len(s.heap) > 0 && s.heap[0].at <= now {
			due = append(due, heap.Pop(&s.heap).(alarm).group)
		}
		wait := time.Hour
		if len(s.heap) > 0 {
			wait = time.Duration(s.heap[0].at - now)
		}
		s.mu.Unlock()
		for _, g := range due {
			g.alarm()
		}
		if len(due) > 0 {
			continue // alarms may have been set
		}
		if !waits.Nap(n.ctx, wait, s.wake) {
			return
		}
	}
}

// alarm does what is due in the group.
func (g *Group) alarm() {
	g.mu.Lock()
	held, standing := len(g.votes.held) > 0, g.campaignState.on
	g.mu.Unlock()
	if held {
		g.deliverHeldVotes()
	}
	g.adjustElectionTimeout()
	if standing {
		g.stand()
	}
}

// alarms is a heap by time.
type alarms []alarm

func (h alarms) Len() int           { return len(h) }
func (h alarms) Less(i, j int) bool { return h[i].at < h[j].at }
func (h alarms) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *alarms) Push(x any)        { *h = append(*h, x.(alarm)) }
func (h *alarms) Pop() any {
	old := *h
	last := old[len(old)-1]
	old[len(old)-1] = alarm{}
	*h = old[:len(old)-1]
	return last
}
