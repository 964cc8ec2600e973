package chunkserver

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// hostedName is the record in the directory of a copyset that the server holds. A directory
// without it is left over from a removed replica.
const hostedName = "replica"

type hostedRecord struct {
	Copyset backend.CopysetID `json:"copyset"`
	// Founders is the group's first configuration, until the replica's log has it.
	Founders []backend.ServerID `json:"found,omitempty"`
	// Removing: the replica is being removed, which a crash has interrupted.
	Removing bool `json:"removing,omitempty"`
	// Chunks go with it. Their files do not say whose they are.
	Chunks []backend.ChunkID `json:"chunks,omitempty"`
}

// hosting knows all replicas of the server, damaged ones included.
type hosting struct {
	mu sync.Mutex
	// all has the reason why a replica does not serve, nil for one that does.
	all map[backend.CopysetID]error
	// links are the raft links of those that serve.
	links map[backend.CopysetID]*raftnet.Group
	// left are the chunks of those that were closed: their files do not say whose they are.
	left map[backend.CopysetID][]backend.ChunkID
	// busy are the copysets that a task is working on.
	busy map[backend.CopysetID]bool
	// slots has a token for each task.
	slots chan struct{}
	// next is the index of the instruction that the next heartbeat begins with. Only the
	// goroutine that reports uses it.
	next int
}

func (h *hosting) init() {
	h.all = make(map[backend.CopysetID]error)
	h.links = make(map[backend.CopysetID]*raftnet.Group)
	h.left = make(map[backend.CopysetID][]backend.ChunkID)
	h.busy = make(map[backend.CopysetID]bool)
	h.slots = make(chan struct{}, tasksAtOnce)
}

func (h *hosting) set(id backend.CopysetID, damage error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all[id] = damage
}

func (h *hosting) remove(id backend.CopysetID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.all, id)
	delete(h.links, id)
	delete(h.left, id)
}

func (h *hosting) leaveChunks(id backend.CopysetID, chunks []backend.ChunkID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.left[id] = chunks
}

func (h *hosting) chunksLeft(id backend.CopysetID) []backend.ChunkID {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.left[id]
}

func (h *hosting) setLink(id backend.CopysetID, link *raftnet.Group) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.links[id] = link
}

func (h *hosting) link(id backend.CopysetID) *raftnet.Group {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.links[id]
}

func (h *hosting) has(id backend.CopysetID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, ok := h.all[id]
	return ok
}

func (h *hosting) ids() []backend.CopysetID {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Sorted(maps.Keys(h.all))
}

// beginTask reserves a copyset for a task. It returns false if another task has it.
func (h *hosting) beginTask(id backend.CopysetID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.busy[id] {
		return false
	}
	h.busy[id] = true
	return true
}

func (h *hosting) endTask(id backend.CopysetID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.busy, id)
}

// openReplicas opens the replicas in the data directory. A damaged one is not opened, but reported
// to the MDS.
func (s *Server) openReplicas(pasts map[backend.CopysetID]past) error {
	for _, id := range slices.Sorted(maps.Keys(pasts)) {
		if err := s.openReplica(id, pasts[id]); err != nil {
			return err
		}
	}
	return nil
}

// copysetsHere lists the copysets that have a directory.
func (s *Server) copysetsHere() ([]backend.CopysetID, error) {
	names, err := s.fs.ReadDir(s.dir.copysetsDir())
	if err != nil {
		return nil, disk.Error("list "+s.dir.copysetsDir(), err)
	}
	var ids []backend.CopysetID
	for _, name := range names {
		n, err := strconv.ParseUint(name, 10, 32)
		if err != nil || strconv.FormatUint(n, 10) != name {
			s.log.Warn("not a copyset's directory, left alone", "path", s.dir.copysetsDir()+"/"+name)
			continue
		}
		ids = append(ids, backend.CopysetID(n))
	}
	return ids, nil
}

func (s *Server) openReplica(id backend.CopysetID, p past) error {
	if s.hasRemovingFile(id) {
		return s.finishRemoval(id)
	}
	if s.isOutdated(id) {
		s.markDamaged(id, errOutdated)
		return nil
	}
	var r hostedRecord
	found, err := getRecord(s.fs, s.dir.copysetDir(id), hostedName, &r)
	switch {
	case errors.Is(err, backend.ErrChecksum):
		s.markDamaged(id, err)
		return nil
	case err != nil:
		return err
	case !found:
		return nil
	case r.Removing:
		if err := s.store.Delete(s.life, 0, chunkRefs(id, r.Chunks)); err != nil {
			return err
		}
		return s.finishRemoval(id)
	}
	if err := s.damage(id); err != nil {
		s.markDamaged(id, err)
		return nil
	}
	if err := s.host(r, p); err != nil {
		if errors.Is(err, backend.ErrChecksum) {
			s.markDamaged(id, err)
			return nil
		}
		return err
	}
	return nil
}

// damage returns why the log of a replica cannot be trusted, nil if it can.
func (s *Server) damage(id backend.CopysetID) error {
	if err := s.raftLog.Damaged()[id]; err != nil {
		return err
	}
	// If records of unknown groups were destroyed, they may have been all those of this one.
	if err := s.raftLog.Lost(); err != nil && !slices.Contains(s.raftLog.Groups(), id) {
		return err
	}
	return nil
}

func (s *Server) markDamaged(id backend.CopysetID, err error) {
	s.log.Error("replica is damaged and does not serve: the MDS will have it rebuilt from the others", "copyset", uint32(id), "err", err)
	s.hosts.set(id, err)
}

// shut closes a replica if it runs, which then counts as damaged.
func (s *Server) shut(id backend.CopysetID, damage error) {
	if r := s.replicas.get(id); r != nil {
		s.replicas.set(id, nil)
		if err := r.Close(); err != nil {
			s.log.Warn("cannot close a damaged replica", "copyset", uint32(id), "err", err)
		}
		s.leaders.forget(id)
	}
	s.markDamaged(id, damage)
}

// host opens a replica, which then serves.
func (s *Server) host(rec hostedRecord, p past) error {
	if p.givenUp {
		return copyset.ErrGivenUp
	}
	id := rec.Copyset
	removedAt, err := s.readTombstone(id)
	if err != nil {
		return err
	}
	group := s.raftLog.Group(id)
	link := s.net.Group(id, group)
	r, err := copyset.Open(copyset.Options{
		ID: id, Self: s.ID(), Founders: rec.Founders,
		Alone: p.alone, Ahead: p.ahead, Leaderless: !p.led, RemovedAt: removedAt,
		Store: s.store, Log: group, Net: link,
		FS: s.fs, Dir: s.dir.copysetDir(id), Peers: s.peers,
		Heartbeat:     s.opts.Heartbeat,
		TrailingBytes: s.trailingBytes, TrailingWithin: s.trailingWithin,
		LeaderChanged: s.leaderChanged,
		Claimed:       s.steering.claimed,
		Failed:        s.replicaFailed,
		Mended:        s.scrubbed.countMended,
		Throttle:      copyPace{&s.pace, id},
		Unfenced:      s.opts.Unfenced,
		Logger:        s.log,
	})
	if err != nil {
		return err
	}
	if len(rec.Founders) > 0 {
		// Once the log has the configuration, delete it from the record: a replica that has
		// lost its log must not found the group again.
		if err := s.finishFounding(id, group); err != nil {
			return errors.Join(err, r.Close())
		}
	}
	r.Full(s.space.full.Load())
	s.hosts.set(id, nil)
	s.hosts.setLink(id, link)
	s.replicas.set(id, r)
	return nil
}

// goOnAlone opens a replica again, now without the others.
func (s *Server) goOnAlone(id backend.CopysetID) error {
	s.log.Warn("the other replicas are lost for good: this one goes on with what it has", "copyset", uint32(id))
	if r := s.replicas.get(id); r != nil {
		s.replicas.set(id, nil)
		if err := r.Close(); err != nil {
			s.log.Warn("cannot close a replica", "copyset", uint32(id), "err", err)
		}
	}
	if err := s.host(hostedRecord{Copyset: id}, past{alone: true}); err != nil {
		s.markDamaged(id, err)
		return err
	}
	s.trouble.Set("replica "+id.String(), "") // that the others had less
	return nil
}

func (s *Server) finishFounding(id backend.CopysetID, group interface {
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
	return putRecord(s.fs, s.dir.copysetDir(id), hostedName, hostedRecord{Copyset: id})
}

// create makes a new replica. found are the founders of a new group; it is empty for a replica that
// waits to be added.
func (s *Server) create(id backend.CopysetID, found []backend.ServerID) error {
	dir := s.dir.copysetDir(id)
	if err := s.fs.MkdirAll(dir); err != nil {
		return disk.Error("make "+dir, err)
	}
	if err := s.fs.SyncDir(s.dir.copysetsDir()); err != nil {
		return disk.Error("sync "+s.dir.copysetsDir(), err)
	}
	if len(found) > 0 {
		if err := s.dropTombstone(id); err != nil {
			return err
		}
	}
	rec := hostedRecord{Copyset: id, Founders: found}
	if err := putRecord(s.fs, dir, hostedName, rec); err != nil {
		return err
	}
	s.log.Info("new replica", "copyset", uint32(id), "founding", found)
	return s.host(rec, past{led: true}) // or will be
}

// closeReplicas closes all replicas at the same time.
func (s *Server) closeReplicas() error {
	var mu sync.Mutex
	var errs []error
	var closing sync.WaitGroup
	for _, id := range s.replicas.ids() {
		r := s.replicas.get(id)
		s.replicas.set(id, nil)
		closing.Go(func() {
			if err := r.Close(); err != nil {
				mu.Lock()
				defer mu.Unlock()
				errs = append(errs, fmt.Errorf("close %v: %w", id, err))
			}
		})
	}
	closing.Wait()
	return errors.Join(errs...)
}

// leaderChanged is copyset.Options.LeaderChanged.
func (s *Server) leaderChanged(id backend.CopysetID, leader backend.ServerID, term uint64) {
	s.leaders.set(id, leader, term)
	s.reportSoon()
	if leader == s.ID() {
		s.steering.steerNow()
	}
}

// replicaFailed is copyset.Options.Failed. If the disk has failed, the process ends, because another
// start may help. Anything else concerns this replica only. If its log is damaged, it is made again from
// the others; a replica that cannot apply an entry still votes.
func (s *Server) replicaFailed(id backend.CopysetID, err error) {
	s.trouble.Set("replica "+id.String(), fmt.Sprintf("%v has failed: %v", id, err))
	switch {
	case errors.Is(err, backend.ErrIO), errors.Is(err, backend.ErrReadOnly):
		s.fail(fmt.Errorf("%v has failed: %w", id, err))
	case errors.Is(err, backend.ErrChecksum):
		s.spawn(func() {
			s.awaitTask(id)
			defer s.hosts.endTask(id)
			s.shut(id, err)
			s.trouble.Set("replica "+id.String(), "")
			s.reportSoon()
		})
	}
}

// awaitTask reserves a copyset when no other task has it.
func (s *Server) awaitTask(id backend.CopysetID) {
	for !s.hosts.beginTask(id) {
		time.Sleep(taskPoll)
	}
}
