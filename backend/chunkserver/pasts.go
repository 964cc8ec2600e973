package chunkserver

import (
	"context"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// past is what a starting server finds out about a replica's past.
type past struct {
	// alone is copyset.Options.Alone.
	alone bool
	// led: the copyset has a leader.
	led bool
	// ahead: that leader lacks changes that are here, though the group had agreed upon them. A majority was set
	// back to older copies. The replica must not follow the leader: it may be the last one with what was
	// acknowledged.
	ahead bool
	// givenUp: it lacks them because of `copyset recover`. A restored MDS may not know of that.
	givenUp bool
}

// comparePasts compares what is here with what the leaders have.
func (s *Server) comparePasts(ctx context.Context) (map[backend.CopysetID]past, error) {
	ids, err := s.copysetsHere()
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	pasts := make(map[backend.CopysetID]past, len(ids))
	leaders := s.askLeaders(ctx)
	ctx, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	for _, id := range ids {
		leader := leaders[id]
		pasts[id] = past{led: leader != 0}
		agreed := copyset.Past(s.fs, s.dir.copysetDir(id), s.raftLog.Group(id))
		if leader == 0 || agreed.Index == 0 {
			continue
		}
		switch history, err := s.peers.history(ctx, leader, &pb.GetHistoryRequest{Copyset: uint32(id), Leading: true}); {
		case err != nil:
			s.log.Info("the leader does not tell its past", "copyset", uint32(id), "err", err)
		case history.GaveUp(agreed):
			pasts[id] = past{led: true, givenUp: true}
		case !history.Has(agreed):
			pasts[id] = past{led: true, ahead: true}
		}
	}
	return pasts, nil
}

const (
	// recheckEvery is how often a replica that was ahead of its leader is compared again.
	recheckEvery = 5 * time.Second
	// leaderlessChecks is how often in a row nobody must lead until it may stand for election itself. Whoever is
	// left of the others is in no election then: the MDS has given them up.
	leaderlessChecks = 3
)

// recheckAhead opens replicas again that did not follow a leader which lacked their changes, once that one does
// not lead any more.
func (s *Server) recheckAhead(pasts map[backend.CopysetID]past) {
	waiting := map[backend.CopysetID]int{} // how often in a row nobody led
	for id, p := range pasts {
		if p.ahead {
			waiting[id] = 0
		}
	}
	for len(waiting) > 0 {
		select {
		case <-s.life.Done():
			return
		case <-time.After(recheckEvery):
		}
		now, err := s.comparePasts(s.life)
		if err != nil {
			continue
		}
		for id := range waiting {
			r := s.replicas.get(id)
			switch p := now[id]; {
			case r == nil || r.Alone():
				delete(waiting, id) // somebody has chosen
			case p.ahead:
				waiting[id] = 0
			case !p.led && waiting[id]+1 < leaderlessChecks:
				waiting[id]++
			default:
				delete(waiting, id)
				s.reopen(id, p)
			}
		}
	}
}

// reopen closes a replica and opens it again.
func (s *Server) reopen(id backend.CopysetID, p past) {
	s.awaitTask(id)
	defer s.hosts.endTask(id)
	r := s.replicas.get(id)
	if r == nil {
		return
	}
	s.log.Info("whoever lacked changes that are here leads no more", "copyset", uint32(id))
	s.replicas.set(id, nil)
	if err := r.Close(); err != nil {
		s.log.Warn("cannot close a replica", "copyset", uint32(id), "err", err)
	}
	if err := s.host(hostedRecord{Copyset: id}, p); err != nil {
		s.markDamaged(id, err)
	}
	s.trouble.Set("replica "+id.String(), "")
	s.reportSoon()
}

// askLeaders asks the other chunkservers for the copysets that they lead. Those that do not answer soon are
// left out.
func (s *Server) askLeaders(ctx context.Context) map[backend.CopysetID]backend.ServerID {
	ctx, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	var mu sync.Mutex // guards newest
	newest := map[backend.CopysetID]backend.ReplicaStatus{}
	var asking sync.WaitGroup
	for _, id := range s.book.ids() {
		if id == s.ID() {
			continue
		}
		asking.Go(func() {
			client, err := s.peers.client(id)
			if err != nil {
				return
			}
			status, err := client.GetServerStatus(ctx, &pb.GetServerStatusRequest{})
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			for _, r := range status.ToBackend().Replicas {
				if r.Leader == id && r.Term >= newest[r.Copyset].Term {
					newest[r.Copyset] = r
				}
			}
		})
	}
	asking.Wait()
	leaders := map[backend.CopysetID]backend.ServerID{}
	for id, r := range newest {
		leaders[id] = r.Leader
	}
	return leaders
}
