package chunkserver

import (
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// tasksAtOnce bounds the copysets that are created, removed or reconciled at the same
	// time.
	tasksAtOnce = 8
	// taskTimeout bounds one task. The next heartbeat starts another one for what is left.
	taskTimeout = 30 * time.Second
)

// startTasks carries the instructions of the MDS out in the background, one task at a time for
// each copyset. What does not fit now comes first at the next heartbeat, which brings all
// instructions again. sent is when the heartbeat was sent that they answer.
func (s *Server) startTasks(in backend.Instructions, sent time.Time) {
	var wipeUntil time.Time
	if in.WipeWithin > 0 {
		wipeUntil = sent.Add(in.WipeWithin)
	}
	s.pace.instruct(&in)
	if s.book.update(in.Servers) {
		s.net.SetAddresses(s.book.peerAddresses())
		if err := s.book.save(s.dir); err != nil {
			s.log.Error("cannot save the address book", "err", err)
		}
	}
	n := len(in.Replicas)
	for i := range n {
		at := (s.hosts.next + i) % n
		wanted := in.Replicas[at]
		if !s.needsTask(wanted) || !s.hosts.beginTask(wanted.Copyset) {
			continue
		}
		select {
		case s.hosts.slots <- struct{}{}:
		default:
			s.hosts.endTask(wanted.Copyset)
			s.hosts.next = at
			return
		}
		s.background.Go(func() {
			defer func() { <-s.hosts.slots; s.hosts.endTask(wanted.Copyset) }()
			ctx, cancel := context.WithTimeout(s.life, taskTimeout)
			defer cancel()
			if err := s.runTask(ctx, wanted, wipeUntil); err != nil && s.life.Err() == nil {
				s.log.Warn("cannot carry out an instruction of the MDS yet; it will be tried again", "copyset", uint32(wanted.Copyset), "err", err)
			}
		})
	}
}

// needsTask says, cheaply, whether a copyset may differ from what the MDS wants.
func (s *Server) needsTask(wanted backend.Instruction) bool {
	r := s.replicas.get(wanted.Copyset)
	if wanted.Outdated && r != nil {
		return true
	}
	if r == nil {
		return wanted.Wipe || slices.Contains(wanted.Peers, s.ID()) && !s.hosts.has(wanted.Copyset)
	}
	st := r.Status()
	return wanted.Wipe || wanted.Alone && !r.Alone() || st.Leader == s.ID() && (s.shallHandOver(wanted) || len(wanted.Rebuild) > 0 || len(st.Learners) > 0 || !sameServers(st.Voters, wanted.Peers))
}

// sameServers compares two lists without duplicates, in any sequence.
func sameServers(a, b []backend.ServerID) bool {
	return len(a) == len(b) && !slices.ContainsFunc(a, func(id backend.ServerID) bool { return !slices.Contains(b, id) })
}

// runTask takes one step towards what the MDS wants of a copyset:
//
//	replica here  peer   Wipe
//	yes, serves   any    any   if it is outdated: stop it, it counts as damaged;
//	                           if all others are lost: begin a group of one
//	yes           any    yes   delete it; if peer, create an empty one
//	no            yes    any   create it
//	yes, leads    any    no    reconcile the raft configuration, then let another one lead if it shall
//	otherwise                  nothing
func (s *Server) runTask(ctx context.Context, wanted backend.Instruction, wipeUntil time.Time) error {
	id, peer := wanted.Copyset, slices.Contains(wanted.Peers, s.ID())
	switch here := s.hosts.has(id); {
	case here && wanted.Outdated && s.replicas.get(id) != nil:
		if err := s.setOutdated(id); err != nil {
			return err
		}
		s.reportSoon()
	case here && wanted.Alone && s.replicas.get(id) != nil && !s.replicas.get(id).Alone():
		if err := s.goOnAlone(id); err != nil {
			return err
		}
		s.reportSoon()
	case here && wanted.Wipe:
		// A replica that comes back keeps its chunks: it compares them with the leader's
		// block by block instead of copying all.
		if err := s.remove(ctx, id, wanted.RemovedAt, !peer, wipeUntil); err != nil {
			return err
		}
		if peer {
			if err := s.create(id, nil); err != nil {
				return err
			}
		}
		s.reportSoon()
	case !here && peer:
		var founders []backend.ServerID
		if wanted.Founding {
			founders = wanted.Peers
		}
		if err := s.create(id, founders); err != nil {
			return err
		}
		s.reportSoon()
	case here:
		r := s.replicas.get(id)
		if r == nil || r.Status().Leader != s.ID() {
			return nil
		}
		if _, err := r.Reconcile(ctx, wanted.Peers, wanted.Rebuild); err != nil || !s.shallHandOver(wanted) {
			return err
		}
		s.log.Info("another server shall lead", "copyset", uint32(id), "to", uint32(wanted.Leader), "because", "it leads fewer copysets")
		ctx, cancel := context.WithTimeout(ctx, patientTransfer)
		defer cancel()
		return r.TransferLeadership(ctx, wanted.Leader)
	}
	return nil
}

func (s *Server) shallHandOver(wanted backend.Instruction) bool {
	return wanted.Leader != 0 && wanted.Leader != s.ID()
}
