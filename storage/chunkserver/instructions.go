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

// executor carries out the instructions of the MDS.
type executor struct {
	*core
	manager *replicaManager
	pace    *pace
	// slots has a token for each task.
	slots chan struct{}
	// next is the index of the instruction that the next heartbeat begins with. Only the
	// goroutine that reports uses it.
	next int
}

// startTasks carries the instructions of the MDS out in the background, one task at a time for each copyset. Every
// answer to a heartbeat repeats all instructions, and those that find no free slot now come first next time. sent is
// when the heartbeat was sent.
func (e *executor) startTasks(in backend.Instructions, sent time.Time) {
	var wipeUntil time.Time
	if in.WipeWithin > 0 {
		wipeUntil = sent.Add(in.WipeWithin)
	}
	e.pace.instruct(&in)
	if e.book.update(in.Servers) {
		e.net.SetAddresses(e.book.peerAddresses())
		if err := e.book.save(e.dir); err != nil {
			e.log.Error("cannot save the address book", "err", err)
		}
	}
	n := len(in.Replicas)
	for i := range n {
		at := (e.next + i) % n
		wanted := in.Replicas[at]
		if !e.needsTask(wanted) || !e.hosts.beginTask(wanted.Copyset) {
			continue
		}
		select {
		case e.slots <- struct{}{}:
		default:
			e.hosts.endTask(wanted.Copyset)
			e.next = at
			return
		}
		e.background.Go(func() {
			defer func() { <-e.slots; e.hosts.endTask(wanted.Copyset) }()
			ctx, cancel := context.WithTimeout(e.life, taskTimeout)
			defer cancel()
			if err := e.runTask(ctx, wanted, wipeUntil); err != nil && e.life.Err() == nil {
				e.log.Warn("cannot carry out an instruction of the MDS yet; it will be tried again", "copyset", uint32(wanted.Copyset), "err", err)
			}
		})
	}
}

// needsTask says, cheaply, whether a copyset may differ from what the MDS wants.
func (e *executor) needsTask(wanted backend.Instruction) bool {
	r := e.replicas.get(wanted.Copyset)
	if wanted.Outdated && r != nil {
		return true
	}
	if r == nil {
		return wanted.Wipe || slices.Contains(wanted.Peers, e.id()) && !e.hosts.has(wanted.Copyset)
	}
	st := r.Status()
	switch {
	case wanted.Wipe, wanted.Alone && !r.Alone():
		return true
	case st.Leader != e.id():
		return false
	}
	return e.shallHandOver(wanted) || len(wanted.Rebuild) > 0 || len(st.Learners) > 0 || !sameServers(st.Voters, wanted.Peers)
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
func (e *executor) runTask(ctx context.Context, wanted backend.Instruction, wipeUntil time.Time) error {
	id, peer := wanted.Copyset, slices.Contains(wanted.Peers, e.id())
	switch here := e.hosts.has(id); {
	case here && wanted.Outdated && e.replicas.get(id) != nil:
		if err := e.manager.setOutdated(id); err != nil {
			return err
		}
		e.reportSoon()
	case here && wanted.Alone && e.replicas.get(id) != nil && !e.replicas.get(id).Alone():
		if err := e.manager.goOnAlone(id); err != nil {
			return err
		}
		e.reportSoon()
	case here && wanted.Wipe:
		// A replica that comes back keeps its chunks: it compares them with the leader's
		// block by block instead of copying all.
		if err := e.manager.remove(ctx, id, wanted.RemovedAt, !peer, wipeUntil); err != nil {
			return err
		}
		if peer {
			if err := e.manager.create(id, nil); err != nil {
				return err
			}
		}
		e.reportSoon()
	case !here && peer:
		var founders []backend.ServerID
		if wanted.Founding {
			founders = wanted.Peers
		}
		if err := e.manager.create(id, founders); err != nil {
			return err
		}
		e.reportSoon()
	case here:
		r := e.replicas.get(id)
		if r == nil || r.Status().Leader != e.id() {
			return nil
		}
		learners := len(r.Status().Learners)
		_, err := r.Reconcile(ctx, wanted.Peers, wanted.Rebuild)
		if len(r.Status().Learners) < learners {
			e.reportSoon() // The next copy may wait for this one.
		}
		if err != nil || !e.shallHandOver(wanted) {
			return err
		}
		e.log.Info("another server shall lead", "copyset", uint32(id), "to", uint32(wanted.Leader), "because", "it leads fewer copysets")
		ctx, cancel := context.WithTimeout(ctx, e.times.Transfer)
		defer cancel()
		return r.TransferLeadership(ctx, wanted.Leader)
	}
	return nil
}

func (e *executor) shallHandOver(wanted backend.Instruction) bool {
	return wanted.Leader != 0 && wanted.Leader != e.id()
}
