//go:build planted && !race

package simcluster

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

func init() { raftnode.Instrument = instrument }

// mdsGroup stands for the raft group of the MDS. No copyset has this id.
const mdsGroup backend.CopysetID = 0

var (
	membersChanged    = planted.MarkRare("raft: the members of a copyset change")
	snapshotInstalled = planted.MarkRare("raft: a replica installs a raft snapshot")
)

// instrument puts the checks of invariants between a raft node and its parts.
func instrument(n *raftnode.Node, o raftnode.Options) raftnode.Options {
	r := &replica{process: processOf(o.Logger.Handler()), node: n, group: o.Group}
	if r.isMDS() {
		r.group = mdsGroup
	}
	r.update(func(all *record) { all.nodes[replicaID{r.host, r.group}] = r })
	configured := o.Configured
	o.Configured = func(c raft.Configuration) {
		r.started.Store(true)
		if configured != nil {
			configured(c)
		}
	}
	r.opened(o.Log)
	o.Log, o.Machine, o.Role = watchedLog{o.Log, r}, &watchedMachine{BatchingFSM: o.Machine, r: r}, &watchedRole{Role: o.Role, r: r}
	failed := o.Failed
	o.Failed = func(err error) {
		if !r.mayRefuse.Load() && !(r.logDamaged.Load() && errors.Is(err, backend.ErrChecksum)) {
			r.violate("the raft node of %v fails: %v", r.group, err)
		}
		failed(err)
	}
	if !r.isMDS() {
		o.Links = r.c.bug.plant(n, o.Links)
	}
	return o
}

// record is what the replicas of all processes have done.
type record struct {
	mu sync.Mutex
	// stored has the content of every entry that was stored, applied the term of every entry that was applied.
	stored  map[entryID]content
	applied map[entryID]uint64
	// terms has the highest term that each replica has stored.
	terms map[replicaID]uint64
	// nodes has the newest raft node of each replica, and leaders the last one that began to serve each group.
	nodes   map[replicaID]*replica
	leaders map[backend.CopysetID]*replica
	// voters has the voters of every configuration that was stored. configured is the last one that each group applied.
	voters     map[entryID][]backend.ServerID
	configured map[backend.CopysetID]entryID
}

type entryID struct {
	group       backend.CopysetID
	index, term uint64
}

type content struct {
	kind raft.LogType
	sum  uint64
}

type replicaID struct {
	host  string
	group backend.CopysetID
}

func (r *record) init() {
	r.stored, r.applied, r.terms = map[entryID]content{}, map[entryID]uint64{}, map[replicaID]uint64{}
	r.nodes, r.leaders = map[replicaID]*replica{}, map[backend.CopysetID]*replica{}
	r.voters, r.configured = map[entryID][]backend.ServerID{}, map[backend.CopysetID]entryID{}
}

// leader returns the machine that last began to lead a group, or nil.
func (r *record) leader(group backend.CopysetID) *machine {
	r.mu.Lock()
	defer r.mu.Unlock()
	if leader := r.leaders[group]; leader != nil {
		return leader.machine
	}
	return nil
}

// node returns the raft node of a replica, or nil if it has not started or its process is dead.
func (r *record) node(m *machine, group backend.CopysetID) *raftnode.Node {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := r.nodes[replicaID{m.host, group}]; n != nil && n.life.Err() == nil && n.serving.Load() && n.started.Load() {
		return n.node
	}
	return nil
}

// electorates returns the voters of all configurations of copysets that are in force, or may come into force.
func (r *record) electorates() (all [][]backend.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, voters := range r.voters {
		if last := r.configured[id.group]; id.group != mdsGroup && (id == last || id.index > last.index) {
			all = append(all, voters)
		}
	}
	return all
}

// update calls fn under the lock, unless the process is dead.
func (r *replica) update(fn func(*record)) {
	r.c.record.mu.Lock()
	defer r.c.record.mu.Unlock()
	if r.life.Err() == nil {
		fn(&r.c.record)
	}
}

// replica is one raft node.
type replica struct {
	*process
	node  *raftnode.Node
	group backend.CopysetID
	// started: raft runs, so the node may be asked.
	started atomic.Bool
}

// opened checks the term that has survived a restart. A replica without one was removed, and is made anew. One whose
// last write has rotted votes again only when it knows what the others have.
func (r *replica) opened(log raftnode.Log) {
	term, err := log.GetUint64([]byte(raftnode.KeyTerm))
	if err != nil || r.logDamaged.Load() && raftlog.Dropped(log) != (backend.LogPosition{}) {
		r.update(func(all *record) { delete(all.terms, replicaID{r.host, r.group}) })
	}
	r.termStored(term)
}

func (r *replica) termStored(term uint64) {
	r.update(func(all *record) {
		id := replicaID{r.host, r.group}
		if term < all.terms[id] {
			r.violate("the stored term of %v went back from %d to %d", r.group, all.terms[id], term)
		}
		all.terms[id] = term
	})
}

// preempt delays the calling goroutine once in so many calls, as a busy machine may at any instruction.
func (r *replica) preempt(oneIn int) {
	if r.c.preempting.Load() && below(r.c, oneIn) == 0 {
		time.Sleep(below(r.c, pick(r.c, 10*time.Millisecond, 1500*time.Millisecond)))
	}
}

type watchedLog struct {
	raftnode.Log
	r *replica
}

func (l watchedLog) GetLog(index uint64, entry *raft.Log) error {
	err := l.Log.GetLog(index, entry)
	if last, _ := l.LastIndex(); index < last { // a follower catches up
		l.r.preempt(4)
		if index == last-1 {
			l.beforeLastEntry(last)
		}
	}
	return err
}

func (l watchedLog) GetUint64(key []byte) (uint64, error) {
	defer l.r.preempt(3)
	if string(key) == raftnode.KeyTerm {
		defer l.r.standStill(storingTermAgain)
	}
	return l.Log.GetUint64(key)
}

func (l watchedLog) SetUint64(key []byte, val uint64) error {
	err := l.Log.SetUint64(key, val)
	if err == nil && string(key) == raftnode.KeyTerm {
		l.r.termStored(val)
	}
	return err
}

func (l watchedLog) StoreLogs(entries []*raft.Log) error {
	l.r.update(func(all *record) {
		for _, e := range entries {
			id, is := entryID{l.r.group, e.Index, e.Term}, content{e.Type, xxhash.Sum64(e.Data)}
			if was, known := all.stored[id]; known && was != is {
				l.r.violate("entry %d of term %d of %v differs: %v here, %v elsewhere", e.Index, e.Term, l.r.group, is.kind, was.kind)
			}
			all.stored[id] = is
			if e.Type == raft.LogConfiguration {
				all.voters[id], _ = raftnode.MembersOf(raft.DecodeConfiguration(e.Data))
			}
		}
	})
	return l.Log.StoreLogs(entries)
}

// maxInstallations in a row, without an entry in between, are more than faults can explain.
const maxInstallations = 20

type watchedMachine struct {
	raft.BatchingFSM
	r             *replica
	installations int
}

func (m *watchedMachine) ApplyBatch(entries []*raft.Log) []any {
	m.installations = 0
	// Raft counts the leader's copy before it is durable, so an entry may still be lost when it arrives here.
	// It is applied only when the state machine, which waits for the log, returns.
	responses := m.BatchingFSM.ApplyBatch(entries)
	m.r.update(func(all *record) {
		for _, e := range entries {
			id := entryID{group: m.r.group, index: e.Index}
			term, known := all.applied[id]
			if known && term != e.Term {
				m.r.violate("entry %d of %v is applied with term %d here, and with %d elsewhere", e.Index, m.r.group, e.Term, term)
			}
			if e.Type == raft.LogConfiguration && e.Index > all.configured[id.group].index {
				all.configured[id.group] = entryID{id.group, e.Index, e.Term}
				all.voters[all.configured[id.group]], _ = raftnode.MembersOf(raft.DecodeConfiguration(e.Data))
				if e.Index > 1 && id.group != mdsGroup {
					membersChanged.Reached()
				}
			}
			all.applied[id] = e.Term
		}
	})
	return responses
}

func (m *watchedMachine) Restore(from io.ReadCloser) error {
	if err := m.BatchingFSM.Restore(from); err != nil {
		if m.r.life.Err() == nil && !m.r.excused.Load() {
			m.r.c.refusals.refused(m.r.c, fmt.Sprintf("%s installs a raft snapshot of %v", m.r.host, m.r.group), err)
		}
		return err
	}
	if m.r.group != mdsGroup {
		snapshotInstalled.Reached()
	}
	m.installations++
	if m.installations == maxInstallations {
		m.r.violate("%v installs raft snapshots in a loop", m.r.group)
	}
	return nil
}

type watchedRole struct {
	raftnode.Role
	r    *replica
	term uint64
}

func (w *watchedRole) Serve(l *raftnode.Leadership) {
	w.r.update(func(all *record) { all.leaders[w.r.group] = w.r })
	w.Role.Serve(l)
}

func (w *watchedRole) LeaderChanged() {
	term := w.r.node.Term()
	if term < w.term {
		w.r.violate("the term of %v went back from %d to %d", w.r.group, w.term, term)
	}
	w.term = term
	w.Role.LeaderChanged()
}
