package chunkserver

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/copyset"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// hostedName is the record in the directory of a copyset that the server holds. A directory
// without it is left over from a removed replica.
const hostedName = "replica"

type hostedRecord struct {
	Copyset backend.CopysetID `json:"copyset"`
	// Founders is the group's first configuration, until the replica's log has it.
	Founders []backend.ServerID `json:"found,omitempty"`
	// Removing says that the removal of the replica has begun. A start that finds it finishes the removal.
	Removing bool `json:"removing,omitempty"`
	// Chunks are the chunks to delete with it, because a chunk file does not name its copyset.
	Chunks []backend.ChunkID `json:"chunks,omitempty"`
}

// replicaManager opens, creates, closes and removes replicas.
type replicaManager struct {
	*core
	pace     *pace
	space    *spaceGuard
	snaps    *snapshotter
	scrubs   *scrubber
	steering *steering
	version  *clusterVersion
	claims   *claimGuard
}

// openReplicas opens the replicas in the data directory. A damaged one is not opened, but reported
// to the MDS.
func (m *replicaManager) openReplicas(pasts map[backend.CopysetID]historyCheck) error {
	for _, id := range slices.Sorted(maps.Keys(pasts)) {
		if err := m.openReplica(id, pasts[id]); err != nil {
			return err
		}
	}
	return nil
}

func (m *replicaManager) openReplica(id backend.CopysetID, p historyCheck) error {
	if m.dir.hasRemovingFile(id) {
		return m.finishRemoval(id)
	}
	if m.dir.isOutdated(id) {
		m.markDamaged(id, errOutdated)
		return nil
	}
	var r hostedRecord
	found, err := getRecord(m.fs, m.dir.copysetDir(id), hostedName, &r)
	switch {
	case errors.Is(err, backend.ErrChecksum) && !slices.Contains(m.raftLog.Groups(), id):
		// A replica stores its record before it votes or takes an entry, so a power cut has interrupted the creation of
		// this one. It has promised nothing, and the MDS orders it again.
		m.log.Info("the creation of a replica was interrupted", "copyset", uint32(id))
		return dropRecord(m.fs, m.dir.copysetDir(id), hostedName)
	case errors.Is(err, backend.ErrChecksum):
		m.markDamaged(id, err)
		return nil
	case err != nil:
		return err
	case !found:
		return nil
	case r.Removing:
		if err := m.store.Delete(m.life, 0, chunkRefs(id, r.Chunks)); err != nil {
			return err
		}
		return m.finishRemoval(id)
	}
	if err := m.damage(id); err != nil {
		m.markDamaged(id, err)
		return nil
	}
	if err := m.host(r, p); err != nil {
		if errors.Is(err, backend.ErrChecksum) {
			m.markDamaged(id, err)
			return nil
		}
		return err
	}
	return nil
}

func (m *replicaManager) markDamaged(id backend.CopysetID, err error) {
	m.log.Error("replica is damaged and does not serve: the MDS will have it rebuilt from the others", "copyset", uint32(id), "err", err)
	m.hosts.set(id, err)
}

// shut closes a replica if it runs, which then counts as damaged.
func (m *replicaManager) shut(id backend.CopysetID, damage error) {
	if m.closeReplica(id) {
		m.leaders.forget(id)
	}
	m.markDamaged(id, damage)
}

// closeReplica closes a replica, and says whether it was running.
func (m *replicaManager) closeReplica(id backend.CopysetID) bool {
	r := m.replicas.get(id)
	if r == nil {
		return false
	}
	m.replicas.set(id, nil)
	if err := r.Close(); err != nil {
		m.log.Warn("cannot close a replica", "copyset", uint32(id), "err", err)
	}
	return true
}

// host opens a replica, which then serves.
func (m *replicaManager) host(rec hostedRecord, p historyCheck) error {
	if p.givenUp {
		return copyset.ErrGivenUp
	}
	id := rec.Copyset
	removedAt, err := m.dir.readTombstone(id)
	if err != nil {
		return err
	}
	group := m.raftLog.Group(id)
	link := m.net.Group(id, group)
	r, err := copyset.Open(copyset.Options{
		ID: id, Self: m.id(), Founders: rec.Founders,
		Alone: p.alone, Ahead: p.ahead, Leaderless: !p.led, RemovedAt: removedAt,
		Store: m.store, Log: group, Net: link,
		FS: m.fs, Dir: m.dir.copysetDir(id), Peers: m.peers,
		TimeScale:     int(m.scale),
		TrailingBytes: m.snaps.trailingBytes, TrailingWithin: m.snaps.trailingWithin,
		LeaderChanged: m.leaderChanged,
		Failed:        m.replicaFailed,
		Mended:        m.scrubs.countMended,
		Throttle:      copyPace{m.pace, id},
		Claims:        m.claims,
		Unfenced:      m.opts.Unfenced,
		Logger:        m.log,
	})
	if err != nil {
		_ = link.Close() // it cannot fail; the requests of peers would otherwise wait for a raft that does not run
		return err
	}
	if len(rec.Founders) > 0 {
		// Once the log has the configuration, delete it from the record: a replica that has
		// lost its log must not found the group again.
		if err := m.dir.finishFounding(id, group); err != nil {
			return errors.Join(err, r.Close())
		}
	}
	r.Full(m.space.full.Load())
	m.hosts.set(id, nil)
	m.hosts.setLink(id, link)
	m.replicas.set(id, r)
	return nil
}

// goOnAlone opens a replica again, now without the others.
func (m *replicaManager) goOnAlone(id backend.CopysetID) error {
	m.log.Warn("the other replicas are lost for good: this one goes on with what it has", "copyset", uint32(id))
	m.closeReplica(id)
	if err := m.host(hostedRecord{Copyset: id}, historyCheck{alone: true}); err != nil {
		m.markDamaged(id, err)
		return err
	}
	m.trouble.End("replica " + id.String()) // the problem was that the others lacked its entries
	return nil
}

func (d *dataDir) finishFounding(id backend.CopysetID, group interface {
	LastIndex() (uint64, error)
	WaitDurable(index uint64) error
}) error {
	last, err := group.LastIndex()
	if err != nil {
		return err
	}
	if err := group.WaitDurable(last); err != nil {
		return err
	}
	return putRecord(d.fs, d.copysetDir(id), hostedName, hostedRecord{Copyset: id})
}

// create makes a new replica. found are the founders of a new group; it is empty for a replica that
// waits to be added.
func (m *replicaManager) create(id backend.CopysetID, found []backend.ServerID) error {
	dir := m.dir.copysetDir(id)
	if err := m.fs.MkdirAll(dir); err != nil {
		return disk.Error("make "+dir, err)
	}
	if err := m.fs.SyncDir(m.dir.copysetsDir()); err != nil {
		return disk.Error("sync "+m.dir.copysetsDir(), err)
	}
	if len(found) > 0 {
		if err := m.dir.dropTombstone(id); err != nil {
			return err
		}
	}
	rec := hostedRecord{Copyset: id, Founders: found}
	if err := putRecord(m.fs, dir, hostedName, rec); err != nil {
		return err
	}
	m.log.Info("new replica", "copyset", uint32(id), "founding", found)
	err := m.host(rec, historyCheck{led: true}) // the group has a leader, or will get one
	if errors.Is(err, backend.ErrChecksum) {
		// The log is left over from a replica that has lost its directory. Another try would find the same.
		m.markDamaged(id, err)
		return nil
	}
	return err
}

// closeReplicas closes all replicas at the same time.
func (m *replicaManager) closeReplicas() error {
	ids := m.replicas.ids()
	errs := make([]error, len(ids))
	var closing sync.WaitGroup
	for i, id := range ids {
		r := m.replicas.get(id)
		m.replicas.set(id, nil)
		closing.Go(func() {
			if err := r.Close(); err != nil {
				errs[i] = fmt.Errorf("close %v: %w", id, err)
			}
		})
	}
	closing.Wait()
	return errors.Join(errs...)
}

// leaderChanged is copyset.Options.LeaderChanged.
func (m *replicaManager) leaderChanged(id backend.CopysetID, leader backend.ServerID, term uint64) {
	m.leaders.set(id, leader, term)
	m.reportSoon()
	if leader == m.id() {
		m.steering.steerNow()
	}
}

// replicaFailed is copyset.Options.Failed. If the disk has failed, the process ends, because another start may help.
// Anything else concerns this replica only. If its log is damaged, it is rebuilt from the others; a replica that cannot
// apply an entry still votes.
func (m *replicaManager) replicaFailed(id backend.CopysetID, err error) {
	m.trouble.Report("replica "+id.String(), ownProblem(problem.ReplicaFailed, "%v has failed: %v", id, err))
	switch {
	case errors.Is(err, backend.ErrIO), errors.Is(err, backend.ErrReadOnly):
		m.fail(fmt.Errorf("%v has failed: %w", id, err))
	case errors.Is(err, backend.ErrChecksum):
		m.spawn(func() {
			m.hosts.awaitTask(id)
			defer m.hosts.endTask(id)
			m.shut(id, err)
			m.trouble.End("replica " + id.String())
			m.reportSoon()
		})
	}
}
