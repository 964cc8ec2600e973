package chunkserver

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/copyset"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// historyCheck is the result of comparing a replica's history with that of its leader, at the start of the server.
type historyCheck struct {
	// alone is copyset.Options.Alone.
	alone bool
	// led says that the copyset has a leader.
	led bool
	// ahead says that the leader lacks entries that are committed here, because a majority was restored from older
	// copies. The replica must not follow that leader: it may have the last copy of acknowledged writes.
	ahead bool
	// givenUp says that the leader lacks these entries because of `copyset recover`. A restored MDS may not know of
	// that.
	givenUp bool
}

// compareHistories compares what is here with what the leaders have.
func (m *replicaManager) compareHistories(ctx context.Context) (map[backend.CopysetID]historyCheck, error) {
	ids, err := m.copysetsHere()
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	pasts := make(map[backend.CopysetID]historyCheck, len(ids))
	leaders := m.askLeaders(ctx)
	ctx, cancel := context.WithTimeout(ctx, m.times.Ask)
	defer cancel()
	for _, id := range ids {
		leader := leaders[id]
		pasts[id] = historyCheck{led: leader != 0}
		agreed := copyset.Past(m.fs, m.dir.copysetDir(id), m.raftLog.Group(id))
		if leader == 0 || agreed.Index == 0 {
			continue
		}
		switch history, err := m.peers.history(ctx, leader, &pb.GetHistoryRequest{Copyset: uint32(id), Leading: true}); {
		case err != nil:
			m.log.Info("the leader does not tell its past", "copyset", uint32(id), "err", err)
		case history.GaveUp(agreed):
			pasts[id] = historyCheck{led: true, givenUp: true}
		case !history.Has(agreed):
			pasts[id] = historyCheck{led: true, ahead: true}
		}
	}
	return pasts, nil
}

const (
	// recheckEvery is how often a replica that was ahead of its leader is compared again.
	recheckEvery = 5 * time.Second
	// leaderlessChecks is how many consecutive checks must find no leader before such a replica may stand for election
	// itself. By then the other replicas are not merely in an election: the MDS has given them up.
	leaderlessChecks = 3
)

// recheckAhead reopens the replicas that were ahead of their leader, once that leader is gone.
func (m *replicaManager) recheckAhead(pasts map[backend.CopysetID]historyCheck) {
	waiting := map[backend.CopysetID]int{} // consecutive checks that found no leader
	for id, p := range pasts {
		if p.ahead {
			waiting[id] = 0
		}
	}
	for len(waiting) > 0 && waits.Sleep(m.life, recheckEvery) {
		now, err := m.compareHistories(m.life)
		if err != nil {
			continue
		}
		for id := range waiting {
			r := m.replicas.get(id)
			switch p := now[id]; {
			case r == nil || r.Alone():
				delete(waiting, id) // an operator has decided which history goes on
			case p.ahead:
				waiting[id] = 0
			case !p.led && waiting[id]+1 < leaderlessChecks:
				waiting[id]++
			default:
				delete(waiting, id)
				m.reopen(id, p)
			}
		}
	}
}

// reopen closes a replica and opens it again.
func (m *replicaManager) reopen(id backend.CopysetID, p historyCheck) {
	m.hosts.awaitTask(id)
	defer m.hosts.endTask(id)
	if !m.closeReplica(id) {
		return
	}
	m.log.Info("the diverged leader is gone: reopening the replica", "copyset", uint32(id))
	if err := m.host(hostedRecord{Copyset: id}, p); err != nil {
		m.markDamaged(id, err)
	}
	m.trouble.End("replica " + id.String())
	m.reportSoon()
}

// setOutdated marks a replica, durably, and stops it if it runs.
func (m *replicaManager) setOutdated(id backend.CopysetID) error {
	dir := m.dir.copysetDir(id)
	if err := m.fs.MkdirAll(dir); err != nil {
		return disk.Error("make "+dir, err)
	}
	if err := m.dir.putEmptyFile(dir, outdatedName); err != nil {
		return err
	}
	if err := m.fs.SyncDir(m.dir.copysetsDir()); err != nil {
		return disk.Error("mark an outdated replica in "+dir, err)
	}
	m.shut(id, errOutdated)
	return nil
}

var errOutdated = fmt.Errorf("%w: the replica has less than it had acknowledged", backend.ErrChecksum)

func (d *dataDir) isOutdated(id backend.CopysetID) bool {
	names, err := d.fs.ReadDir(d.copysetDir(id))
	return err == nil && slices.Contains(names, outdatedName)
}
