package copyset

import (
	"bytes"
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"sort"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/raft/lineage"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// Raft assumes that two entries with the same index and term are the same, because a term has one leader. That fails
// once a majority is restored from older copies of its directories: it has forgotten the later terms, and would use
// them again. So a replica that starts while no replica leads jumps to a random, unused term. From then on, index and
// term again identify which of two diverged histories an entry belongs to.

// unusedTerm returns a term above last that was never used, most likely not even in a history that this replica has
// forgotten.
func unusedTerm(last uint64) uint64 {
	if last%raftnet.EraTerms > raftnet.EraTerms/2 { // after a million starts: stay within the era
		return last + 1
	}
	return last + 1 + rand.Uint64N(1<<24)
}

// chosenTerm returns an unused term in the next era, for the history that an operator has chosen with `copyset
// recover`. It is above the terms of all other replicas, however often their servers have started since. That is needed
// because gateways follow the newest term.
func chosenTerm(last uint64) uint64 {
	return unusedTerm((last/raftnet.EraTerms + 1) * raftnet.EraTerms)
}

// skipUsedTerms raises the stored term to an unused one, for Options.Leaderless.
func (s *raftStorage) skipUsedTerms() error {
	last, err := s.log.GetUint64([]byte(raftnode.KeyTerm))
	if err != nil {
		return nil // the replica has never had a term
	}
	return s.log.SetUint64([]byte(raftnode.KeyTerm), unusedTerm(last))
}

// Entry identifies an entry of a group's log.
type Entry struct{ Index, Term uint64 }

// History says which entries a replica has or had in its log. It also covers entries that were compacted.
type History struct {
	// Terms are the first entries of the terms, oldest first. Nothing is known of earlier entries.
	Terms []Entry
	// Last is the newest entry's index.
	Last uint64
	// Snapshot is the last entry of the newest raft snapshot, from which the replica would start. It is 0 if there is
	// none, or if the server is of release 3.
	Snapshot uint64
}

// Has says whether an entry is part of the history. It returns true if the history does not reach back that far.
func (h History) Has(e Entry) bool { return h.action(e) == lineage.Trust }

// proves says whether an entry is known to be part of the history.
func (h History) proves(e Entry) bool {
	terms := h.until(e.Index).Terms
	return e.Index <= h.Last && len(terms) > 0 && terms[len(terms)-1].Term == e.Term
}

// GaveUp says whether the history lacks an entry because an operator has chosen to go on without it.
func (h History) GaveUp(e Entry) bool { return h.action(e) == lineage.Discard }

func (h History) action(e Entry) lineage.Action {
	l := lineage.History{Since: math.MaxUint64, Last: h.Last, Era: h.era()}
	for i, term := range h.Terms {
		run := lineage.Run{Writer: term.Term, First: term.Index, Last: h.Last}
		if i == 0 {
			l.Since, run.First = term.Index, 0 // the term may have begun before a raft snapshot
		}
		if i+1 < len(h.Terms) {
			run.Last = min(h.Last, h.Terms[i+1].Index-1)
		}
		l.Runs = append(l.Runs, run)
	}
	return lineage.Compare(l, lineage.Mark{Index: e.Index, Writer: e.Term, Era: e.Term / raftnet.EraTerms}).Action()
}

// era returns the era of the newest entry: see raftnet.EraTerms.
func (h History) era() uint64 {
	if len(h.Terms) == 0 {
		return 0
	}
	return h.Terms[len(h.Terms)-1].Term / raftnet.EraTerms
}

// until returns the history up to an entry.
func (h History) until(index uint64) History {
	newer := sort.Search(len(h.Terms), func(i int) bool { return h.Terms[i].Index > index })
	return History{Terms: h.Terms[:newer], Last: min(h.Last, index)}
}

func (h *History) add(e Entry) {
	if n := len(h.Terms); n == 0 || h.Terms[n-1].Term != e.Term {
		h.Terms = append(h.Terms, e)
	}
}

// historyKey has the terms up to the newest raft snapshot. A number of terms comes first, then for each the
// differences of index and term to those before; all are uvarints.
var historyKey = []byte("terms")

// maxTerms bounds the terms that are remembered, and so the size of the value.
const maxTerms = 2048

// history implements Replica.History.
func (s *raftStorage) history() (History, error) {
	var h History
	if stored, err := s.log.Get(historyKey); err == nil {
		if h, err = decodeHistory(stored); err != nil {
			return h, err
		}
	}
	first, err := s.log.FirstIndex()
	if err != nil {
		return h, err
	}
	last, err := s.log.LastIndex()
	if err != nil {
		return h, err
	}
	if m := s.snaps.newest(); m != nil && last <= m.Index {
		h = h.until(m.Index)
		h.add(Entry{m.Index, m.Term})
		h.Last = m.Index
		return h, nil
	}
	h = h.until(max(first, 1) - 1)
	h.Last = last
	for index := first; index <= last && last > 0; {
		e, err := s.entry(index)
		if err != nil {
			return h, err
		}
		h.add(e)
		index, err = s.endOfTerm(e, last)
		if err != nil {
			return h, err
		}
	}
	return h, nil
}

// LeaderHistory is History of a leader that a majority follows: it has all committed entries.
func (r *Replica) LeaderHistory(ctx context.Context) (History, error) {
	if err := r.Confirm(ctx); err != nil {
		return History{}, err
	}
	return r.History()
}

// endOfTerm returns the index behind the last entry of e's term. Terms only grow, so it is found in a few
// steps.
func (s *raftStorage) endOfTerm(e Entry, last uint64) (uint64, error) {
	var failed error
	same := sort.Search(int(last-e.Index), func(i int) bool {
		next, err := s.entry(e.Index + 1 + uint64(i))
		failed = errors.Join(failed, err)
		return next.Term != e.Term
	})
	return e.Index + 1 + uint64(same), failed
}

func (s *raftStorage) entry(index uint64) (Entry, error) {
	if s.opts.Log != nil {
		if term, ok := s.opts.Log.Term(index); ok {
			return Entry{index, term}, nil
		}
	}
	var log raft.Log
	err := s.log.GetLog(index, &log)
	return Entry{log.Index, log.Term}, err
}

// storeHistory stores the terms up to an entry, so that the log may be compacted up to there. It never shortens the
// stored history: a local raft snapshot may finish after a newer one was installed, and the log then no longer has the
// terms between the two.
func (s *raftStorage) storeHistory(h History, index uint64) error {
	s.historyMu.Lock()
	defer s.historyMu.Unlock()
	if index < s.historyUpTo {
		return nil
	}
	value := encodeHistory(h.until(index))
	if was, err := s.log.Get(historyKey); err != nil || !bytes.Equal(was, value) {
		if err := s.log.Set(historyKey, value); err != nil {
			return err
		}
	}
	s.historyUpTo = index
	return nil
}

func encodeHistory(h History) []byte {
	terms := h.Terms[max(0, len(h.Terms)-maxTerms):]
	to, last := new(state.Encoder), Entry{}
	to.Uvarint(uint64(len(terms)))
	for _, e := range terms {
		to.Uvarint(e.Index - last.Index)
		to.Uvarint(e.Term - last.Term)
		last = e
	}
	return to.Bytes()
}

func decodeHistory(value []byte) (h History, err error) {
	d := state.NewDecoder(bytes.NewReader(value))
	e := Entry{}
	for range d.Count("terms", maxTerms) {
		e = Entry{e.Index + d.Uvarint("entry"), e.Term + d.Uvarint("term")}
		h.Terms = append(h.Terms, e)
	}
	h.Last = e.Index
	return h, d.Err
}

// Past returns the newest entry that a replica knows to be committed. The replica must not be open.
func Past(fsys disk.FS, dir string, log interface {
	raft.LogStore
	GetUint64([]byte) (uint64, error)
}) Entry {
	agreed := newestSnapshot(fsys, dir)
	if index := storedNumber(log, committedKey); index > agreed.Index {
		var entry raft.Log
		if err := log.GetLog(index, &entry); err == nil {
			agreed = Entry{index, entry.Term}
		}
	}
	return agreed
}

// checkHistory returns an error if the leader, whose raft snapshot is to be installed, lacks entries that are committed
// here.
func (s *raftStorage) checkHistory(leader History) error {
	index := max(s.committed.Load(), s.applied.Load())
	if index == 0 {
		return nil
	}
	mine, err := s.entry(index)
	if errors.Is(err, raft.ErrLogNotFound) {
		return nil // this replica has lost its log, and is being rebuilt
	}
	if err != nil {
		return err
	}
	if leader.Has(mine) {
		return nil
	}
	err = s.divergenceError(index, index)
	s.fail(err)
	return err
}
