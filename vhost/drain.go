package vhost

// A queue drains before it stops, and when it is disabled. Afterwards each request is either answered or waits in the
// available ring, so the guest's memory is all that a migration or a snapshot needs.

// pause asks a queue to drain without stopping. done is closed when it has drained.
type pause struct {
	// backlog is how many more requests the queue may take from its ring.
	backlog int
	done    chan struct{}
}

// setEnabled enables or disables a queue. Disabling returns only when the queue has drained, because cloud-hypervisor
// before v52 does nothing else before a snapshot. With backlog, the queue first serves the requests that wait in its
// ring.
func (d *device) setEnabled(s *slot, enabled, backlog bool) {
	q, p := s.running, &pause{done: make(chan struct{})}
	drains := false
	_ = d.change(func() error {
		drains = !s.signals.disabled.Swap(!enabled) && !enabled && q != nil
		if drains {
			if backlog {
				p.backlog = q.ring.Size()
			}
			q.pause.Store(p)
		}
		return nil
	})
	if drains {
		select {
		case <-p.done:
		case <-q.ended:
		}
	}
}

func (q *queue) isDraining() bool { return q.stopping.Load() || q.pause.Load() != nil }

// servesBacklog says that a disabled queue still takes requests from its ring.
func (q *queue) servesBacklog() bool {
	p := q.pause.Load()
	return p != nil && p.backlog > 0 && q.postponed.isEmpty()
}

// givesBack reports whether the queue starts no more work, and will return its unanswered requests to the ring. It does
// so when it drains while requests are postponed, because a drain that waited for space would hang the hypervisor.
func (q *queue) givesBack() bool { return !q.postponed.isEmpty() && q.isDraining() }

// giveBack returns the postponed requests to the ring. All answers must be published first.
func (q *queue) giveBack() {
	q.inflight.GiveBack(append(q.postponed.takeAll(), q.again...))
	q.again = nil
	if p := q.pause.Load(); p != nil {
		p.backlog = 0
	}
}

// isDrained reports whether the queue may stop. Requests that an earlier gateway has left may stay in the in-flight
// area if the gateway is leaving, because the next gateway finds them there. A migration would lose them.
func (q *queue) isDrained() bool {
	return q.open == 0 && q.postponed.isEmpty() && (q.device.leaving.Load() || q.resumed && (len(q.again) == 0 || q.broken))
}
