package chunkserver

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// leftovers deletes, once after each start, the chunk files that belong to no replica.
//
// A file does not name its copyset. A replica knows its files from its raft snapshot and from the entries that it
// applies again. It never learns of the others if it installs a raft snapshot first, if an installation was
// interrupted, or if it is removed before it has applied its log. Only the goroutine that reports uses this type.
type leftovers struct {
	*core
	space *spaceGuard
	// started says that the sweep is running or done.
	started bool
	// replayed has the entry that each replica must have applied.
	replayed map[backend.CopysetID]uint64
}

// sweepWhenSettled begins the sweep when every replica that is here, or that the MDS wants here, knows its
// files. Until then a file may belong to a replica that is damaged, or may save a new one a copy.
func (l *leftovers) sweepWhenSettled(wanted []backend.Instruction) {
	if l.started {
		return
	}
	if l.replayed == nil {
		l.replayed = map[backend.CopysetID]uint64{}
	}
	hosted, settled := l.hosts.ids(), true
	for _, one := range wanted {
		settled = settled && (!slices.Contains(one.Peers, l.id()) || l.hosts.has(one.Copyset))
	}
	var replicas []replica
	for _, id := range hosted {
		r := l.replicas.get(id)
		settled = r != nil && l.hasReplayed(id, r.Status(), l.id()) && settled
		replicas = append(replicas, r)
	}
	if !settled || len(hosted) == 0 || !slices.Equal(hosted, l.hosts.ids()) {
		return
	}
	l.started = true
	l.background.Go(func() { l.sweep(replicas) })
}

// hasReplayed says whether a replica is a voter that has applied the log with which it was first seen. A new
// leader may have cut that log short.
func (l *leftovers) hasReplayed(id backend.CopysetID, st backend.ReplicaStatus, self backend.ServerID) bool {
	last := max(st.LogEnd, 1) - 1
	if before, seen := l.replayed[id]; seen {
		last = min(last, before)
	}
	l.replayed[id] = last
	return st.State == backend.ReplicaOK && st.Leader != 0 && st.Applied >= last && slices.Contains(st.Voters, self)
}

// sweep deletes the files that none of the replicas has. A replica uses a file before it relies on it, and the store
// keeps each file that was used since the start. So the replicas need not pause.
func (l *leftovers) sweep(replicas []replica) {
	claimed := map[backend.ChunkID]bool{}
	for _, r := range replicas {
		for _, id := range r.ChunkIDs() {
			claimed[id] = true
		}
	}
	deleted, err := l.store.DeleteLeftovers(l.life, func(id backend.ChunkID) bool { return claimed[id] })
	if err != nil && l.life.Err() == nil {
		l.log.Warn("cannot delete the chunk files that belong to no replica; the next start tries again", "err", err)
	}
	if deleted > 0 {
		l.log.Info("deleted chunk files that belong to no replica", "files", deleted)
		l.space.sumUsage()
	}
}
